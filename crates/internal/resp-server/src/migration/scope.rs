//! What a move concerns: its two sides, and the keys that the operator has selected.

use replica::keyspace::Keyspace;
use resp::{DATABASES, Pattern};

use super::content::ABSENT;
use super::control::{Move, Progress};
use super::ledger::Deletable;
use super::store::{BATCH_KEYS, Store};
use super::{Migration, Side, Upstream, scripts};
use crate::server::{Patterns, Shared};

/// What all steps of a move share. It never changes.
pub(super) struct Scope<'a> {
    pub(super) request: &'a Move,
    pub(super) migration: &'a Migration,
    pub(super) keyspace: &'a Keyspace,
    pub(super) progress: &'a Progress,
    /// For keys and ledgers, whose transfer can take seconds.
    pub(super) transfers: &'a Upstream,
    pub(super) source: Store<'a>,
    pub(super) target: Store<'a>,
    patterns: Vec<Pattern>,
    /// `resp.discard`
    discarded: &'a Patterns,
}

/// Walks the names of one side, in batches.
pub(super) struct Pages<'a> {
    store: Store<'a>,
    /// The present one is the last.
    databases: Vec<u8>,
    /// `None` at the end of the present database.
    cursor: Option<u64>,
    /// A scan may return more names than a batch has.
    waiting: Vec<Vec<u8>>,
}

impl<'a> Scope<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        migration: &'a Migration,
        request: &'a Move,
        progress: &'a Progress,
        transfers: &'a Upstream,
        id: &'a str,
    ) -> Self {
        let redis = Store::Redis(transfers, id);
        let cluster = Store::Cluster(&shared.keyspace);
        let (source, target) = match request.to {
            Side::Cluster => (redis, cluster),
            Side::Redis => (cluster, redis),
        };
        Self {
            request,
            migration,
            keyspace: &shared.keyspace,
            progress,
            transfers,
            source,
            target,
            patterns: request.patterns.iter().cloned().map(Pattern::new).collect(),
            discarded: &shared.discarded,
        }
    }

    pub(super) fn is_selected(&self, database: u8, name: &[u8]) -> bool {
        self.selects_database(database)
            && !name.starts_with(scripts::PREFIX.as_bytes())
            && (self.patterns.is_empty() || self.patterns.iter().any(|it| it.matches(name)))
    }

    /// True if the port would store nothing in this key.
    pub(super) fn is_discarded(&self, name: &[u8], kind: &str) -> bool {
        matches!(kind, "set" | "zset") && self.discarded.matches(name)
    }

    /// The names of the source in the selected databases.
    pub(super) async fn source_pages(&self) -> Result<Pages<'a>, String> {
        let mut pages = Pages::of(self.source).await?;
        pages.databases.retain(|database| self.selects_database(*database));
        Ok(pages)
    }

    /// The names of the target that the move may change.
    pub(super) async fn target_pages(&self) -> Result<Pages<'a>, String> {
        let mut pages = Pages::of(self.target).await?;
        if self.request.to == Side::Redis {
            pages.databases.retain(|database| self.selects_database(*database));
        }
        Ok(pages)
    }

    /// Keeps the names of the target that are selected and missing in the source. In the cluster it
    /// also keeps copies that an earlier move has left, and that this move would not update.
    pub(super) async fn surplus(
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
    pub(super) async fn of(store: Store<'a>) -> Result<Self, String> {
        let used = store.databases().await?;
        let databases = (0..DATABASES).rev().filter(|it| used.contains_key(&u64::from(*it)));
        Ok(Self { store, databases: databases.collect(), cursor: Some(0), waiting: Vec::new() })
    }

    /// A database and some of its names.
    pub(super) async fn next(&mut self) -> Result<Option<(u8, Vec<Vec<u8>>)>, String> {
        while let Some(&database) = self.databases.last() {
            if let Some(cursor) = self.cursor
                && self.waiting.len() < BATCH_KEYS
            {
                let (next, mut names) = self.store.scan(database, cursor).await?;
                names.retain(|name| !name.starts_with(scripts::PREFIX.as_bytes()));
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
