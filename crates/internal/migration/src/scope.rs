//! What a move concerns: its two sides, and the keys that the operator has selected.

use std::sync::OnceLock;

use replica::keyspace::Keyspace;
use resp::{DATABASES, Pattern};

use crate::content::ABSENT;
use crate::control::{Move, Progress};
use crate::ledger::Deletable;
use crate::store::{BATCH_KEYS, Store};
use crate::summary::Group;
use crate::usage::Usage;
use crate::{Migration, Side, Upstream, scripts};

/// ElastiCache keeps the time in this key, to measure the lag of its replicas.
const ELASTICACHE_KEY: &[u8] = b"ElastiCacheMasterReplicationTimestamp";

/// What all steps of a move share. It does not change once the plan has begun.
pub(crate) struct Scope<'a> {
    /// Only the move with this id can write while it has the lease.
    pub(crate) id: &'a str,
    pub(crate) request: &'a Move,
    pub(crate) migration: &'a Migration,
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) progress: &'a Progress,
    /// For keys and ledgers, whose transfer can take seconds.
    pub(crate) transfers: &'a Upstream,
    pub(crate) source: Store<'a>,
    pub(crate) target: Store<'a>,
    patterns: Vec<Pattern>,
    /// Takes the place of patterns in a move in beside other clients.
    used_groups: OnceLock<Usage>,
    /// `resp.discard`
    discarded: Vec<Pattern>,
}

/// Walks the names of one side, in batches.
pub(crate) struct Pages<'a> {
    store: Store<'a>,
    /// The present one is the last.
    databases: Vec<u8>,
    /// `None` at the end of the present database.
    cursor: Option<u64>,
    /// A scan may return more names than a batch has.
    waiting: Vec<Vec<u8>>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(
        migration: &'a Migration,
        request: &'a Move,
        progress: &'a Progress,
        transfers: &'a Upstream,
        id: &'a str,
    ) -> Self {
        let discard = &migration.replica.config().resp().discard;
        let redis = Store::Redis(transfers);
        let cluster = Store::Cluster(&migration.keyspace);
        let (source, target) = match request.to {
            Side::Cluster => (redis, cluster),
            Side::Redis => (cluster, redis),
        };
        Self {
            id,
            request,
            migration,
            keyspace: &migration.keyspace,
            progress,
            transfers,
            source,
            target,
            patterns: request.patterns.iter().cloned().map(Pattern::new).collect(),
            used_groups: OnceLock::new(),
            discarded: discard.iter().cloned().map(Pattern::new).collect(),
        }
    }

    pub(crate) fn is_selected(&self, database: u8, name: &[u8]) -> bool {
        if !self.selects_database(database) || is_housekeeping(name) {
            return false;
        }
        match self.used_groups.get() {
            Some(usage) => usage.contains(&Group::of(database, name)),
            None => self.patterns.is_empty() || self.is_named(name),
        }
    }

    /// True if a pattern of `--match` names the key.
    pub(crate) fn is_named(&self, name: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(name))
    }

    /// Selects only the prefixes that clients of the nodes use, unless the operator has named keys.
    pub(crate) fn select_used_groups(&self, usage: &Usage) {
        if self.patterns.is_empty() {
            self.used_groups.get_or_init(|| usage.clone());
        }
    }

    pub(crate) fn selects_used_groups(&self) -> bool {
        self.used_groups.get().is_some()
    }

    /// True if the port would store nothing in this key.
    pub(crate) fn is_discarded(&self, name: &[u8], kind: &str) -> bool {
        matches!(kind, "set" | "zset") && self.discarded.iter().any(|it| it.matches(name))
    }

    /// The names of the source in the selected databases.
    pub(crate) async fn source_pages(&self) -> Result<Pages<'a>, String> {
        let mut pages = Pages::of(self.source).await?;
        pages.databases.retain(|database| self.selects_database(*database));
        Ok(pages)
    }

    /// The names of the target that the move may change.
    pub(crate) async fn target_pages(&self) -> Result<Pages<'a>, String> {
        let mut pages = Pages::of(self.target).await?;
        if self.request.to == Side::Redis {
            pages.databases.retain(|database| self.selects_database(*database));
        }
        Ok(pages)
    }

    /// Keeps the names of the target that are selected and missing in the source. In the cluster it
    /// also keeps copies that an earlier move has left, and that this move would not update.
    pub(crate) async fn surplus(
        &self,
        database: u8,
        mut names: Vec<Vec<u8>>,
        deletable: &Deletable,
    ) -> Result<Vec<Vec<u8>>, String> {
        if self.request.to == Side::Redis {
            names.retain(|name| self.is_selected(database, name));
        }
        let in_source = self.source.types(database, &names).await?;
        let mut surplus = Vec::new();
        for (name, kind) in names.into_iter().zip(in_source) {
            let is_surplus = if self.is_selected(database, &name) {
                kind == ABSENT
            } else {
                kind != ABSENT || matches!(deletable, Deletable::All)
            };
            if is_surplus {
                surplus.push(name);
            }
        }
        Ok(surplus)
    }

    fn selects_database(&self, database: u8) -> bool {
        let selected = &self.request.databases;
        database < DATABASES && (selected.is_empty() || selected.contains(&database))
    }
}

impl<'a> Pages<'a> {
    /// All databases that the port has.
    pub(crate) async fn of(store: Store<'a>) -> Result<Self, String> {
        let used = store.databases().await?;
        let databases = (0..DATABASES).rev().filter(|it| used.contains_key(&u64::from(*it)));
        Ok(Self { store, databases: databases.collect(), cursor: Some(0), waiting: Vec::new() })
    }

    /// A database and some of its names.
    pub(crate) async fn next(&mut self) -> Result<Option<(u8, Vec<Vec<u8>>)>, String> {
        while let Some(&database) = self.databases.last() {
            if let Some(cursor) = self.cursor
                && self.waiting.len() < BATCH_KEYS
            {
                let (next, mut names) = self.store.scan(database, cursor).await?;
                names.retain(|name| !is_housekeeping(name));
                self.waiting.append(&mut names);
                self.cursor = (next != 0).then_some(next);
            } else if self.waiting.is_empty() {
                self.databases.pop();
                self.cursor = Some(0);
            } else {
                let count = self.waiting.len().min(BATCH_KEYS);
                return Ok(Some((database, self.waiting.drain(..count).collect())));
            }
        }
        Ok(None)
    }
}

/// True for the keys of a move and of the provider of the Redis. No move touches them.
pub(crate) fn is_housekeeping(name: &[u8]) -> bool {
    name.starts_with(scripts::PREFIX.as_bytes()) || name == ELASTICACHE_KEY
}
