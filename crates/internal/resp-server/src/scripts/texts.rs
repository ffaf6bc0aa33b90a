//! The scripts that `EVALSHA` can name.
//!
//! Each node caches the scripts that it has run. `SCRIPT LOAD` also stores its script in the cluster,
//! because some clients load only at their start, and would fail after a restart of their node.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use keyspace::{DATABASES, Key, KeyspaceError, Kind, Result};
use parking_lot::Mutex;
use replica::keyspace::Keyspace;
use resp::script_digest;

use crate::limits::{CACHED_SCRIPTS_BYTES_MAX, CACHED_SCRIPTS_MAX};

/// A hash with the text of each loaded script. No client can select its database.
const LOADED: Key<'static> = Key { database: DATABASES, name: b"scripts" };

#[derive(Default)]
pub(crate) struct Texts(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    by_digest: BTreeMap<String, Bytes>,
    /// The digests, the oldest first.
    order: VecDeque<String>,
    /// The sum of the lengths of the texts.
    bytes: usize,
}

impl Texts {
    /// Caches a script on this node. The oldest scripts make room for it.
    pub(super) fn remember(&self, digest: &str, text: &Bytes) {
        let mut cache = self.0.lock();
        if cache.by_digest.contains_key(digest) {
            return;
        }
        cache.by_digest.insert(digest.to_owned(), text.clone());
        cache.order.push_back(digest.to_owned());
        cache.bytes += text.len();
        while (cache.order.len() > CACHED_SCRIPTS_MAX || cache.bytes > CACHED_SCRIPTS_BYTES_MAX)
            && let Some(oldest) = cache.order.pop_front()
            && let Some(text) = cache.by_digest.remove(&oldest)
        {
            cache.bytes -= text.len();
        }
    }

    /// The text of a script, from this node or from the cluster.
    pub(crate) async fn find(&self, keys: &Keyspace, digest: &str) -> Result<Option<Bytes>> {
        if let Some(text) = self.0.lock().by_digest.get(digest) {
            return Ok(Some(text.clone()));
        }
        let Some(text) = loaded(keys, digest).await? else { return Ok(None) };
        self.remember(digest, &text);
        Ok(Some(text))
    }

    /// Caches a script, stores it in the cluster if that is possible now, and returns its digest.
    pub(crate) async fn store(&self, keys: &Keyspace, text: &Bytes) -> String {
        let digest = script_digest(text);
        self.remember(&digest, text);
        // After a failure, the client can still run the script until this node restarts.
        let _ = store_in_cluster(keys, &digest, text).await;
        digest
    }

    /// `SCRIPT FLUSH`. The other nodes keep their caches.
    pub(crate) async fn clear(&self, keys: &Keyspace) -> Result<()> {
        *self.0.lock() = Cache::default();
        keys.discard(LOADED).await
    }
}

async fn loaded(keys: &Keyspace, digest: &str) -> Result<Option<Bytes>> {
    let mut texts = keys.hash_values(LOADED, &[digest.as_bytes()]).await?;
    Ok(texts.pop().flatten().map(Bytes::from))
}

async fn store_in_cluster(keys: &Keyspace, digest: &str, text: &[u8]) -> Result<()> {
    if !keys.may_hold(LOADED, Kind::Hash, 1, text.len()) || loaded(keys, digest).await?.is_some() {
        return Ok(());
    }
    let field = [(digest.as_bytes(), text)];
    match keys.hash_set(LOADED, &field).await {
        // Scripts of earlier releases of the application have filled the hash.
        Err(KeyspaceError::TooLarge(_)) => {
            keys.discard(LOADED).await?;
            keys.hash_set(LOADED, &field).await.map(drop)
        }
        stored => stored.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_in_scripts_and_in_bytes() {
        for (text_bytes, kept) in [(1, CACHED_SCRIPTS_MAX), (CACHED_SCRIPTS_BYTES_MAX / 32, 32)] {
            let texts = Texts::default();
            let text = Bytes::from(vec![b' '; text_bytes]);
            for number in 0..=kept {
                texts.remember(&number.to_string(), &text);
            }
            let cache = texts.0.lock();
            assert_eq!(cache.by_digest.len(), kept);
            assert!(!cache.by_digest.contains_key("0"));
        }
    }
}
