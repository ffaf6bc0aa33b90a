//! Makes the keys of the target equal to those of the source, verifies them, or takes them back.

use std::collections::{BTreeMap, BTreeSet};

use keyspace::{Condition, Expiry, Key};

use super::content::{Content, Shape, TYPES};
use super::ledger::{Deletable, Ledger};
use super::plan::{IN_USE, ONLY_COPIES, Plan, TOO_LARGE, TOO_LARGE_TITLE};
use super::scope::Scope;
use super::store::{BATCH_KEYS, BATCH_TIMEOUT};
use super::summary::{Group, Summary};
use super::{Side, scripts};

const UNEXPLAINED_TITLE: &str = "different on the two sides, although no node has changed them";

/// A day. A team that gives up after a crashed move may use the cluster for other keys later.
const ONLY_COPIES_LIFE: Expiry = Expiry::InMs(24 * 60 * 60 * 1_000);

/// Keys by database and name.
type Shapes = BTreeMap<(u8, Vec<u8>), Shape>;

pub(super) struct Copier<'a> {
    scope: &'a Scope<'a>,
    plan: &'a Plan,
    /// Keys of the first pass.
    pub(super) copied: u64,
    /// Keys that only the target had.
    pub(super) deleted: u64,
    /// Each key that this move may have written to the target.
    pub(super) written: Ledger,
    /// The key with the most elements since the mover has last cleared this.
    pub(super) largest: Option<(Group, Shape)>,
    /// A later change may let one of these fit.
    too_large: Shapes,
    /// Keys that are not selected, and that clients have written during the move.
    unselected: Shapes,
    /// Keys that differed from their copies, and whose change no node has reported so far.
    unexplained: Shapes,
}

impl<'a> Copier<'a> {
    pub(super) fn new(scope: &'a Scope<'a>, plan: &'a Plan) -> Self {
        Self {
            scope,
            plan,
            copied: 0,
            deleted: 0,
            written: Ledger::default(),
            largest: None,
            too_large: Shapes::new(),
            unselected: Shapes::new(),
            unexplained: Shapes::new(),
        }
    }

    /// The first pass: copies every key that exists from its beginning to its end.
    pub(super) async fn copy_all(&mut self) -> Result<(), String> {
        let Self { scope, plan, .. } = *self;
        if !plan.keys.stale.is_empty() {
            // The plan counts on their memory.
            self.delete_stale().await?;
        }
        if matches!(plan.deletable, Deletable::Selected) && !scope.keyspace.holds_keys().await {
            // Without the mark, the next move only asks before it deletes.
            let _ = scope.keyspace.set(ONLY_COPIES, b"", ONLY_COPIES_LIFE, Condition::Always).await;
        }
        let total = plan.keys.moving.keys();
        let mut pages = scope.source_pages().await?;
        while let Some((database, mut names)) = pages.next().await? {
            names.retain(|name| scope.is_selected(database, name));
            self.copied += self.copy(database, &names).await?;
            plan.room.check_again(scope).await?;
            scope.progress.set(format!("copied {} of about {total} keys", self.copied));
        }
        Ok(())
    }

    /// Compares both sides, and mends what differs. Call it before the first
    /// [`copy_changes`](Self::copy_changes), which tells the changes of clients from all others.
    pub(super) async fn verify(&mut self) -> Result<(), String> {
        let scope = self.scope;
        let mut verified = 0;
        let mut pages = scope.source_pages().await?;
        while let Some((database, mut names)) = pages.next().await? {
            names.retain(|name| scope.is_selected(database, name));
            verified += names.len();
            let in_source = self.read_source(database, &names).await?;
            let in_target = scope.target.read(database, &names).await?;
            let mut differing = Vec::new();
            for ((name, original), copy) in names.into_iter().zip(in_source).zip(in_target) {
                // `delete_stale` looks at the keys that have ended.
                if !original.items.is_empty()
                    && !original.equals(&copy)
                    && !self.is_refused_by_target(database, &name).await
                {
                    self.note_difference(database, &name, &original);
                    differing.push(name);
                }
            }
            self.copy(database, &differing).await?;
            scope.progress.set(format!("verified {verified} of about {} keys", self.copied));
        }
        // A key may have expired before its copy, and would keep its old value in the target.
        self.delete_stale().await
    }

    /// Copies keys that [`scripts::change`] has encoded.
    pub(super) async fn copy_changes(&mut self, changes: &BTreeSet<Vec<u8>>) -> Result<(), String> {
        let mut batches: BTreeMap<(u8, bool), Vec<Vec<u8>>> = BTreeMap::new();
        for (&database, name) in changes.iter().filter_map(|change| change.split_first()) {
            self.unexplained.remove(&(database, name.to_vec()));
            let is_selected = self.scope.is_selected(database, name);
            batches.entry((database, is_selected)).or_default().push(name.to_vec());
        }
        for ((database, is_selected), names) in batches {
            for names in names.chunks(BATCH_KEYS) {
                if is_selected {
                    self.copy(database, names).await?;
                } else if !self.scope.request.accepts_loss {
                    self.note_unselected(database, names).await?;
                }
            }
        }
        Ok(())
    }

    /// Fails if the copy has met a loss that the plan did not foresee.
    pub(super) async fn refuse_loss(&self) -> Result<(), String> {
        if !self.too_large.is_empty() && !self.scope.request.accepts_loss {
            return Err(refusal(TOO_LARGE_TITLE, &self.too_large, TOO_LARGE));
        }
        if !self.unselected.is_empty() {
            return Err(refusal("written during the move", &self.unselected, IN_USE));
        }
        self.plan.room.check_again(self.scope).await
    }

    /// Fails if the verification has found a difference that no client of a node has caused. Only
    /// during a cutover have the nodes reported all changes.
    pub(super) fn refuse_differences(&self) -> Result<(), String> {
        let remedy = match self.scope.request.to {
            _ if self.unexplained.is_empty() => return Ok(()),
            Side::Cluster if self.scope.request.accepts_loss => return Ok(()),
            Side::Cluster => {
                "an instance may use the Redis directly; point it at its node, or add \
                 --accept-loss if the Redis only evicts keys"
            }
            Side::Redis => {
                "the Redis evicts keys, or another client changes them; raise its maxmemory, or \
                 stop that client"
            }
        };
        Err(refusal(UNEXPLAINED_TITLE, &self.unexplained, remedy))
    }

    /// What `--accept-loss` has covered beyond the plan.
    pub(super) fn accepted_losses(&self) -> Vec<String> {
        let mut lines = summarize(&self.unexplained).lines(UNEXPLAINED_TITLE);
        if self.too_large.len() as u64 != self.plan.keys.too_large.keys() {
            lines.extend(summarize(&self.too_large).lines(TOO_LARGE_TITLE));
        }
        lines
    }

    /// Removes the keys that this move has added to the target. No cutover may be able to finish.
    pub(super) async fn undo(&self) -> Result<(), String> {
        self.scope.progress.set("removing the copied keys".to_owned());
        let mut pages = self.scope.target_pages().await?;
        while let Some((database, mut names)) = pages.next().await? {
            names.retain(|name| self.written.contains(database, name));
            if let Deletable::Moved(ledger) = &self.plan.deletable {
                names.retain(|name| !ledger.contains(database, name));
            }
            self.scope.target.delete(database, &names).await?;
        }
        if matches!(self.plan.deletable, Deletable::Selected) {
            // Otherwise it expires.
            let _ = self.scope.keyspace.discard(ONLY_COPIES).await;
        }
        Ok(())
    }

    /// Deletes the keys that only the target has: their sessions have ended.
    async fn delete_stale(&mut self) -> Result<(), String> {
        let scope = self.scope;
        let mut checked = 0;
        let mut pages = scope.target_pages().await?;
        while let Some((database, names)) = pages.next().await? {
            checked += names.len();
            let mut names = scope.surplus(database, names, &self.plan.deletable).await?;
            names.retain(|name| self.may_delete(database, name));
            let contents = scope.target.read(database, &names).await?;
            let mut stale = Vec::new();
            for (name, content) in names.into_iter().zip(contents) {
                if self.written.contains(database, &name) && !content.equals(&Content::absent()) {
                    self.note_difference(database, &name, &content);
                }
                if TYPES.contains(&&*content.kind) {
                    stale.push(name);
                }
            }
            scope.target.delete(database, &stale).await?;
            self.deleted += stale.len() as u64;
            scope.progress.set(format!("checked {checked} keys for logouts"));
        }
        Ok(())
    }

    /// Returns how many of these keys the target has now.
    async fn copy(&mut self, database: u8, names: &[Vec<u8>]) -> Result<u64, String> {
        let mut replaced = Vec::new();
        let mut contents = Vec::new();
        for (name, content) in names.iter().zip(self.read_source(database, names).await?) {
            // Without a ledger, the change of a client is the only sign that a key has moved in.
            let has_ledger = matches!(self.plan.deletable, Deletable::Moved(_));
            if !content.items.is_empty() || !has_ledger || self.may_delete(database, name) {
                replaced.push(name.clone());
                contents.push(content);
            }
        }
        self.note_written(database, &replaced, &contents).await?;
        let fitting = self.scope.target.write(database, &replaced, &contents).await?;
        let mut copied = 0;
        for ((name, content), fits) in replaced.into_iter().zip(contents).zip(fitting) {
            let shape = content.shape();
            if !fits || (content.items.is_empty() && TYPES.contains(&&*content.kind)) {
                self.written.remove(database, &name);
                self.too_large.insert((database, name), shape);
                continue;
            }
            if self.largest.as_ref().is_none_or(|(_, largest)| largest.elements < shape.elements) {
                self.largest = Some((Group::of(database, &name), shape));
            }
            self.too_large.remove(&(database, name));
            copied += u64::from(!content.items.is_empty());
        }
        Ok(copied)
    }

    async fn read_source(&self, database: u8, names: &[Vec<u8>]) -> Result<Vec<Content>, String> {
        let mut contents = self.scope.source.read(database, names).await?;
        for (name, content) in names.iter().zip(&mut contents) {
            if self.scope.is_discarded(name, &content.kind) {
                *content = Content::absent();
            }
        }
        Ok(contents)
    }

    /// Comes before the write. If this node crashes during a move back, the next move must be
    /// allowed to delete these keys, so they also enter the ledger of the Redis.
    async fn note_written(
        &mut self,
        database: u8,
        names: &[Vec<u8>],
        contents: &[Content],
    ) -> Result<(), String> {
        let mut new = Ledger::default();
        for (name, content) in names.iter().zip(contents) {
            if !content.items.is_empty()
                && self.written.insert(database, name)
                && !self.plan.deletable.contains(database, name)
            {
                new.insert(database, name);
            }
        }
        if new.is_empty() {
            return Ok(());
        }
        let redis = self.scope.transfers;
        let extend = scripts::extend_ledger(&redis.prefix, self.plan.phase, &new);
        redis.ask(0, extend, BATCH_TIMEOUT).await
    }

    async fn note_unselected(&mut self, database: u8, names: &[Vec<u8>]) -> Result<(), String> {
        for (name, shape) in names.iter().zip(self.scope.source.shapes(database, names).await?) {
            if TYPES.contains(&&*shape.kind) && !self.scope.is_discarded(name, &shape.kind) {
                self.unselected.insert((database, name.clone()), shape);
            }
        }
        Ok(())
    }

    fn note_difference(&mut self, database: u8, name: &[u8], content: &Content) {
        // The operator has said that other clients change keys which hold no sessions.
        let is_expected = self.scope.request.ignores_clients
            && !self.plan.usage.contains(&Group::of(database, name));
        if !is_expected {
            self.unexplained.insert((database, name.to_vec()), content.shape());
        }
    }

    /// True if the key is too large, or if `resp.final` keeps it deleted.
    async fn is_refused_by_target(&self, database: u8, name: &[u8]) -> bool {
        self.too_large.contains_key(&(database, name.to_vec()))
            || self.scope.keyspace.is_sealed(Key { database, name }).await == Ok(true)
    }

    fn may_delete(&self, database: u8, name: &[u8]) -> bool {
        self.plan.deletable.contains(database, name) || self.written.contains(database, name)
    }
}

fn summarize(shapes: &Shapes) -> Summary {
    let mut summary = Summary::default();
    for ((database, name), shape) in shapes {
        summary.add(*database, name, shape);
    }
    summary
}

fn refusal(title: &str, shapes: &Shapes, remedy: &str) -> String {
    format!("{}\n{remedy}", summarize(shapes).lines(title).join("\n"))
}
