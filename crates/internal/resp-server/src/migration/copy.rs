//! Makes the keys of one side equal to those of the other.

use std::collections::BTreeMap;

use resp::{DATABASES, Pattern};

use super::control::{Move, Progress};
use super::scripts;
use super::store::{ABSENT, BATCH_KEYS, Content, Store, TYPES};
use super::summary::Summary;
use crate::server::Patterns;

pub(super) struct Copier<'a> {
    source: Store<'a>,
    target: Store<'a>,
    databases: &'a [u8],
    patterns: Vec<Pattern>,
    /// `resp.discard`
    discarded: &'a Patterns,
    progress: &'a Progress,
    /// Keys of the first pass.
    pub(super) copied: u64,
    /// Keys that only the target had.
    pub(super) deleted: u64,
    not_selected: Summary,
    other_types: Summary,
    other_databases: Vec<String>,
    /// By database and name, with their type. A later change may let one fit.
    too_large: BTreeMap<(u8, Vec<u8>), String>,
}

/// What happens to the keys that only the target has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stale {
    List,
    /// Only after the first pass. Otherwise a key could expire between both, and keep its old value
    /// in the target.
    Delete,
}

/// Walks all names of some databases.
struct Pages<'a> {
    store: Store<'a>,
    /// The present one is the last.
    databases: Vec<u8>,
    cursor: u64,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        source: Store<'a>,
        target: Store<'a>,
        request: &'a Move,
        discarded: &'a Patterns,
        progress: &'a Progress,
    ) -> Self {
        Self {
            source,
            target,
            databases: &request.databases,
            patterns: request.patterns.iter().cloned().map(Pattern::new).collect(),
            discarded,
            progress,
            copied: 0,
            deleted: 0,
            not_selected: Summary::default(),
            other_types: Summary::default(),
            other_databases: Vec::new(),
            too_large: BTreeMap::new(),
        }
    }

    /// The first pass: copies every key that exists from its beginning to its end.
    pub(super) async fn copy_all(&mut self) -> Result<(), String> {
        let mut total = 0;
        for (database, keys) in self.source.databases().await? {
            match keys {
                Some(keys) if self.selected_database(database).is_some() => total += keys,
                Some(keys) => self.other_databases.push(format!(
                    "left behind: {keys} keys in database {database}, which is not selected or \
                     above {}",
                    DATABASES - 1
                )),
                None => {}
            }
        }
        let of_total = if total > 0 { format!(" of about {total}") } else { String::new() };
        let mut pages = self.pages(self.source).await?;
        while let Some((database, names)) = pages.next().await? {
            let (selected, others): (Vec<_>, Vec<_>) =
                names.into_iter().partition(|name| self.is_selected(database, name));
            for (name, kind) in others.iter().zip(self.source.types(database, &others).await?) {
                if kind != ABSENT {
                    self.not_selected.add(database, name, &kind);
                }
            }
            for names in selected.chunks(BATCH_KEYS) {
                for (name, content) in names.iter().zip(self.copy(database, names).await?) {
                    if content.kind != ABSENT && !TYPES.contains(&&*content.kind) {
                        self.other_types.add(database, name, &content.kind);
                    }
                    self.copied += u64::from(!content.items.is_empty());
                }
                self.progress.set(format!("copied {}{of_total} keys", self.copied));
            }
        }
        Ok(())
    }

    /// Finds the keys that only the target has: their sessions have ended.
    pub(super) async fn check_stale(&mut self, action: Stale) -> Result<Summary, String> {
        let mut summary = Summary::default();
        let mut checked = 0;
        let mut pages = self.pages(self.target).await?;
        while let Some((database, names)) = pages.next().await? {
            checked += names.len();
            let stale = self.stale(database, names).await?;
            stale.iter().for_each(|(name, kind)| summary.add(database, name, kind));
            if action == Stale::Delete {
                let names: Vec<_> = stale.into_iter().map(|(name, _)| name).collect();
                self.copy(database, &names).await?;
                self.deleted += names.len() as u64;
            }
            self.progress.set(format!("checked {checked} keys for logouts"));
        }
        Ok(summary)
    }

    /// Copies keys that [`scripts::change`] has encoded.
    pub(super) async fn copy_changes(&mut self, changes: &[Vec<u8>]) -> Result<(), String> {
        let mut by_database: BTreeMap<u8, Vec<Vec<u8>>> = BTreeMap::new();
        for (&database, name) in changes.iter().filter_map(|change| change.split_first()) {
            if self.is_selected(database, name) {
                by_database.entry(database).or_default().push(name.to_vec());
            }
        }
        for (database, names) in by_database {
            self.copy(database, &names).await?;
        }
        Ok(())
    }

    pub(super) fn has_too_large_keys(&self) -> bool {
        !self.too_large.is_empty()
    }

    /// Describes all keys that were not copied.
    pub(super) fn left_behind(&self) -> Vec<String> {
        let mut too_large = Summary::default();
        for ((database, name), kind) in &self.too_large {
            too_large.add(*database, name, kind);
        }
        [
            self.other_databases.clone(),
            self.not_selected.lines("left behind, because no --match selects them"),
            self.other_types.lines("left behind, because the port lacks their type"),
            too_large.lines("left behind, because they are too large for the port"),
        ]
        .concat()
    }

    /// Returns the keys as the target has them now, but with their type in the source.
    async fn copy(&mut self, database: u8, names: &[Vec<u8>]) -> Result<Vec<Content>, String> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut contents = self.source.read(database, names).await?;
        for (name, content) in names.iter().zip(&mut contents) {
            if matches!(&*content.kind, "set" | "zset") && self.discarded.matches(name) {
                *content = Content::absent();
            } else if !TYPES.contains(&&*content.kind) {
                content.items.clear();
            }
        }
        let fitting = self.target.write(database, names, &contents).await?;
        for ((name, content), fits) in names.iter().zip(&mut contents).zip(fitting) {
            if !fits {
                content.items.clear();
            }
            if content.items.is_empty() && TYPES.contains(&&*content.kind) {
                self.too_large.insert((database, name.clone()), content.kind.clone());
            } else if self.has_too_large_keys() {
                self.too_large.remove(&(database, name.clone()));
            }
        }
        Ok(contents)
    }

    /// Those of the target's keys that the source lacks and could have had, with their types.
    async fn stale(
        &self,
        database: u8,
        mut names: Vec<Vec<u8>>,
    ) -> Result<Vec<(Vec<u8>, String)>, String> {
        names.retain(|name| self.is_selected(database, name));
        let in_source = self.source.types(database, &names).await?;
        let lacking = names.into_iter().zip(in_source).filter(|(_, kind)| kind == ABSENT);
        let names: Vec<_> = lacking.map(|(name, _)| name).collect();
        let in_target = self.target.types(database, &names).await?;
        Ok(names.into_iter().zip(in_target).filter(|(_, kind)| TYPES.contains(&&**kind)).collect())
    }

    async fn pages(&self, store: Store<'a>) -> Result<Pages<'a>, String> {
        let databases = store.databases().await?.into_keys().rev();
        let databases = databases.filter_map(|it| self.selected_database(it)).collect();
        Ok(Pages { store, databases, cursor: 0 })
    }

    fn selected_database(&self, database: u64) -> Option<u8> {
        let database = u8::try_from(database).ok().filter(|it| *it < DATABASES)?;
        (self.databases.is_empty() || self.databases.contains(&database)).then_some(database)
    }

    fn is_selected(&self, database: u8, name: &[u8]) -> bool {
        self.selected_database(database.into()).is_some()
            && !name.starts_with(scripts::PREFIX.as_bytes())
            && (self.patterns.is_empty() || self.patterns.iter().any(|it| it.matches(name)))
    }
}

impl Pages<'_> {
    async fn next(&mut self) -> Result<Option<(u8, Vec<Vec<u8>>)>, String> {
        let Some(&database) = self.databases.last() else { return Ok(None) };
        let (cursor, mut names) = self.store.scan(database, self.cursor).await?;
        self.cursor = cursor;
        if cursor == 0 {
            self.databases.pop();
        }
        names.retain(|name| !name.starts_with(scripts::PREFIX.as_bytes()));
        Ok(Some((database, names)))
    }
}
