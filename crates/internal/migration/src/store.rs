//! Reads whole keys in the Redis or in the cluster, and writes them into the cluster.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use keyspace::{Condition, Expiry, Key, KeyspaceError};
use keyspace::{Kind, ScoreIf, Ttl};
use redis::{Pipeline, Value};
use replica::keyspace::Keyspace;
use resp::{Protocol, Score};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;

use crate::content::{ABSENT, Content, FORBIDDEN, Shape, score};
use crate::{Upstream, scripts};

/// Keys in one request to Redis, which serves no other client meanwhile.
pub(crate) const BATCH_KEYS: usize = 256;

/// Most bytes of a key that is read from Redis. No key of the cluster holds as many.
const READ_BYTES_MAX: usize = 8 << 20;

/// Most fields or members of a key that moves. Redis serves no other client while it reads them.
pub(crate) const ELEMENTS_MAX: usize = 65_536;

/// Keys that are read or written in the cluster at once. Each write waits for the other nodes.
const KEYS_AT_ONCE: usize = 128;

/// Fields of a hash in one write.
const FIELDS_AT_ONCE: usize = 256;

/// Members of a set in one write. Each write reads the whole set, and delays other commands.
const MEMBERS_AT_ONCE: usize = 4_096;

/// How long Redis may take for a batch.
pub(crate) const BATCH_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub(crate) enum Store<'a> {
    Redis(&'a Upstream),
    Cluster(&'a Keyspace),
}

impl Store<'_> {
    /// The databases that may have keys, and how many, if that is known.
    pub(crate) async fn databases(self) -> Result<BTreeMap<u64, Option<u64>>, String> {
        let redis = match self {
            Self::Redis(redis) => redis,
            Self::Cluster(keys) => {
                let used = keys.used_databases().await;
                return Ok(used.into_iter().map(|database| (database.into(), None)).collect());
            }
        };
        let command = redis::cmd("INFO").arg("keyspace").take();
        let info: String = redis.ask(0, command, BATCH_TIMEOUT).await?;
        let database = |line: &str| {
            let (database, counts) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse().ok()?, counts.split(',').next()?.parse().ok()))
        };
        Ok(info.lines().filter_map(database).collect())
    }

    /// The next cursor, which is 0 at the end, and some names.
    pub(crate) async fn scan(
        self,
        database: u8,
        cursor: u64,
    ) -> Result<(u64, Vec<Vec<u8>>), String> {
        match self {
            Self::Redis(redis) => {
                let command = redis::cmd("SCAN").arg(cursor).arg("COUNT").arg(BATCH_KEYS).take();
                redis.ask(database, command, BATCH_TIMEOUT).await
            }
            Self::Cluster(keys) => {
                let page = keys.scan(database, cursor, BATCH_KEYS).await.map_err(explain)?;
                Ok((page.cursor, page.keys.into_iter().map(|(name, _)| name).collect()))
            }
        }
    }

    /// The reply of `TYPE` for each name.
    pub(crate) async fn types(
        self,
        database: u8,
        names: &[Vec<u8>],
    ) -> Result<Vec<String>, String> {
        match self {
            _ if names.is_empty() => Ok(Vec::new()),
            Self::Redis(redis) => {
                let mut commands = Pipeline::new();
                for name in names {
                    commands.cmd("TYPE").arg(name);
                }
                let types = redis.send(database, Protocol::Resp2, &commands, BATCH_TIMEOUT).await?;
                let mut kinds = Vec::new();
                for kind in types {
                    if matches!(&kind, Value::ServerError(error) if error.code() == "NOPERM") {
                        kinds.push(FORBIDDEN.to_owned());
                    } else {
                        kinds.push(redis.parse(kind)?);
                    }
                }
                Ok(kinds)
            }
            Self::Cluster(keys) => {
                let kind = |at: usize| async move {
                    let kind = keys.kind(Key { database, name: &names[at] }).await?;
                    Ok(kind.map_or(ABSENT, Kind::name).to_owned())
                };
                for_each_key(names.len(), kind).await
            }
        }
    }

    /// Unlike [`read`](Self::read), this transfers no values from Redis.
    pub(crate) async fn shapes(
        self,
        database: u8,
        names: &[Vec<u8>],
    ) -> Result<Vec<Shape>, String> {
        match self {
            _ if names.is_empty() => Ok(Vec::new()),
            Self::Redis(redis) => {
                let measure = scripts::measure(&redis.prefix, database, names);
                let keys: Vec<(String, usize, usize)> =
                    redis.ask(0, measure, BATCH_TIMEOUT).await?;
                Ok(keys
                    .into_iter()
                    .map(|(kind, elements, bytes)| Shape { kind, elements, bytes })
                    .collect())
            }
            Self::Cluster(_) => {
                Ok(self.read(database, names).await?.iter().map(Content::shape).collect())
            }
        }
    }

    pub(crate) async fn read(
        self,
        database: u8,
        names: &[Vec<u8>],
    ) -> Result<Vec<Content>, String> {
        match self {
            _ if names.is_empty() => Ok(Vec::new()),
            Self::Redis(redis) => {
                let read =
                    scripts::read(&redis.prefix, database, names, READ_BYTES_MAX, ELEMENTS_MAX);
                let keys: Vec<(String, i64, Vec<Vec<u8>>, i64)> =
                    redis.ask(0, read, BATCH_TIMEOUT).await?;
                let mut contents = Vec::new();
                for (kind, ttl_ms, items, redis_clock_ms) in keys {
                    contents.push(Content { kind, ttl_ms, items, redis_clock_ms });
                }
                Ok(contents)
            }
            Self::Cluster(keys) => {
                for_each_key(names.len(), |at| read_key(keys, Key { database, name: &names[at] }))
                    .await
            }
        }
    }
}

/// Replaces keys of the cluster, and deletes those without items. Returns for each whether it fits.
pub(crate) async fn write_to_cluster(
    keys: &Keyspace,
    database: u8,
    names: &[Vec<u8>],
    contents: &[Content],
) -> Result<Vec<bool>, String> {
    let write = |at: usize| async move {
        let key = Key { database, name: &names[at] };
        match write_key(keys, key, &contents[at]).await {
            // A part of a key, or its earlier value, would be worse than none.
            Err(KeyspaceError::TooLarge(_)) => keys.discard(key).await.map(|()| false),
            written => written.map(|()| true),
        }
    };
    for_each_key(names.len(), write).await
}

async fn for_each_key<T, F: Future<Output = keyspace::Result<T>>>(
    count: usize,
    work: impl Fn(usize) -> F,
) -> Result<Vec<T>, String> {
    let fairly = |at| {
        let work = Box::pin(work(at));
        async {
            // On a node without peers, nothing else here waits.
            consume_budget().await;
            work.await
        }
    };
    stream::iter(0..count).map(fairly).buffered(KEYS_AT_ONCE).try_collect().await.map_err(explain)
}

/// A key that changes between these steps is copied again.
async fn read_key(keys: &Keyspace, key: Key<'_>) -> keyspace::Result<Content> {
    let Some(kind) = keys.kind(key).await? else { return Ok(Content::absent()) };
    let items = match kind {
        Kind::String => keys.get(key).await.map(Vec::from_iter),
        Kind::Hash => {
            let pairs = keys.hash(key).await;
            pairs.map(|pairs| pairs.into_iter().flat_map(<[_; 2]>::from).collect())
        }
        Kind::Set => keys.members(key).await,
        Kind::SortedSet => {
            let as_items = |(member, score)| [member, Score(score).to_string().into_bytes()];
            keys.scores(key).await.map(|scores| scores.into_iter().flat_map(as_items).collect())
        }
    };
    let items = match items {
        Err(KeyspaceError::WrongType) => Vec::new(),
        items => items?,
    };
    let ttl_ms = match keys.ttl(key).await? {
        Ttl::Never if !items.is_empty() => -1,
        Ttl::Expires { in_ms, .. } if !items.is_empty() => in_ms.try_into().unwrap_or(i64::MAX),
        Ttl::Absent | Ttl::Never | Ttl::Expires { .. } => return Ok(Content::absent()),
    };
    Ok(Content { kind: kind.name().to_owned(), ttl_ms, items, redis_clock_ms: 0 })
}

/// No client reads the key meanwhile, so the steps need not be atomic.
async fn write_key(keys: &Keyspace, key: Key<'_>, content: &Content) -> keyspace::Result<()> {
    let items: Vec<&[u8]> = content.items.iter().map(Vec::as_slice).collect();
    if items.is_empty() || content.ttl_ms == 0 {
        return keys.discard(key).await;
    }
    let expiry = if content.ttl_ms < 0 { Expiry::Never } else { Expiry::InMs(content.ttl_ms) };
    if content.kind == "string" {
        return keys.set(key, items[0], expiry, Condition::Always).await.map(drop);
    }
    if content.kind != "hash" && keys.kind(key).await?.map(Kind::name) == Some(&*content.kind) {
        // A set can be too large to write within a cutover, so only its changes are written. It
        // must not expire meanwhile.
        keys.expire(key, expiry, Default::default()).await?;
    } else {
        keys.discard(key).await?;
    }
    let pairs: Vec<_> = items.as_chunks().0.iter().map(|&[name, value]| (name, value)).collect();
    match content.kind.as_str() {
        "hash" => {
            for part in pairs.chunks(FIELDS_AT_ONCE) {
                keys.hash_set(key, part).await?;
            }
        }
        "zset" => update_scores(keys, key, &pairs).await?,
        _ => update_members(keys, key, &items).await?,
    }
    keys.expire(key, expiry, Default::default()).await.map(drop)
}

async fn update_members(keys: &Keyspace, key: Key<'_>, wanted: &[&[u8]]) -> keyspace::Result<()> {
    let held = keys.members(key).await?;
    let mut surplus: HashSet<&[u8]> = held.iter().map(Vec::as_slice).collect();
    let mut missing = wanted.to_vec();
    missing.retain(|member| !surplus.remove(member));
    if !surplus.is_empty() {
        keys.remove_members(key, &Vec::from_iter(surplus)).await?;
    }
    for part in missing.chunks(MEMBERS_AT_ONCE) {
        keys.add_members(key, part).await?;
        yield_now().await;
    }
    Ok(())
}

async fn update_scores(
    keys: &Keyspace,
    key: Key<'_>,
    wanted: &[(&[u8], &[u8])],
) -> keyspace::Result<()> {
    let mut surplus: HashMap<Vec<u8>, f64> = keys.scores(key).await?.into_iter().collect();
    let mut changed = Vec::new();
    for &(member, text) in wanted {
        let score = score(text).ok_or(KeyspaceError::NotAFloat)?;
        if surplus.remove(member) != Some(score) {
            changed.push((member, score));
        }
    }
    if !surplus.is_empty() {
        let members: Vec<&[u8]> = surplus.keys().map(Vec::as_slice).collect();
        keys.remove_scores(key, &members).await?;
    }
    for part in changed.chunks(MEMBERS_AT_ONCE) {
        keys.set_scores(key, part, ScoreIf::ALWAYS).await?;
        yield_now().await;
    }
    Ok(())
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn explain(error: KeyspaceError) -> String {
    format!("the cluster cannot go on: {error}")
}
