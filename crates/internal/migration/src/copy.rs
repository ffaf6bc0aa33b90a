//! Makes the keys of the target equal to those of the source, verifies them, or takes them back.

use std::collections::{BTreeMap, BTreeSet};

use keyspace::{Condition, Expiry, Key};

use crate::Side;
use crate::content::{Content, Shape, TYPES};
use crate::ledger::{Deletable, Ledger};
use crate::plan::{
    CONFLICT, CONFLICT_TITLE, IN_USE, ONLY_COPIES, Plan, TOO_LARGE, TOO_LARGE_TITLE,
};
use crate::scope::{Pages, Scope};
use crate::stamp::Stamp;
use crate::store::{BATCH_KEYS, write_to_cluster};
use crate::summary::{Group, Shapes, Summary};
use crate::verdict::Verdict;
use crate::write_back::WriteBack;

const UNEXPLAINED_TITLE: &str = "different on the two sides, although no node has changed them";

/// A day. A team that gives up after a crashed move may use the cluster for other keys later.
const ONLY_COPIES_LIFE: Expiry = Expiry::InMs(24 * 60 * 60 * 1_000);

/// What has become of a key in the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Copied,
    TooLarge,
    /// The Redis keeps its own key.
    Kept,
}

pub(crate) struct Copier<'a> {
    scope: &'a Scope<'a>,
    plan: &'a Plan,
    /// Keys of the first pass.
    pub(crate) copied: u64,
    /// Keys that only the target had.
    pub(crate) deleted: u64,
    /// Each key that a move in may have written to the cluster, with its stamp in the Redis.
    pub(crate) moved_in: Ledger,
    write_back: WriteBack<'a>,
    /// The key with the most elements since the mover has last cleared this.
    pub(crate) largest: Option<(Group, Shape)>,
    /// A later change may let one of these fit.
    too_large: Shapes,
    /// Keys that are not selected, and that clients have written during the move.
    unselected: Shapes,
    /// Keys that differed from their copies, and whose change no node has reported so far.
    unexplained: Shapes,
}

impl<'a> Copier<'a> {
    pub(crate) fn new(scope: &'a Scope<'a>, plan: &'a Plan) -> Self {
        Self {
            scope,
            plan,
            copied: 0,
            deleted: 0,
            moved_in: Ledger::default(),
            write_back: WriteBack::new(scope, plan),
            largest: None,
            too_large: Shapes::new(),
            unselected: Shapes::new(),
            unexplained: Shapes::new(),
        }
    }

    /// The first pass: copies every key that exists from its beginning to its end.
    pub(crate) async fn copy_all(&mut self) -> Result<(), String> {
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
        let mut pages = Pages::of(scope.source).await?;
        while let Some((database, names)) = pages.next().await? {
            let (names, unselected): (Vec<_>, Vec<_>) =
                names.into_iter().partition(|name| scope.is_selected(database, name));
            self.stamp_left_behind(database, &unselected).await?;
            self.copied += self.copy(database, &names).await?;
            plan.room.check_again(scope).await?;
            scope.progress.set(format!("copied {} of about {total} keys", self.copied));
        }
        Ok(())
    }

    /// Compares both sides, and mends what differs. Call it before the first
    /// [`copy_changes`](Self::copy_changes), which tells the changes of clients from all others.
    pub(crate) async fn verify(&mut self) -> Result<(), String> {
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
                    let key = Key { database, name: &name };
                    if scope.request.to == Side::Cluster
                        || !self.write_back.expects_difference(key, &original, &copy)
                    {
                        self.note_difference(database, &name, &original);
                    }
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
    pub(crate) async fn copy_changes(&mut self, changes: &BTreeSet<Vec<u8>>) -> Result<(), String> {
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
                } else if self.scope.request.accepts_loss {
                    self.stamp_left_behind(database, names).await?;
                } else {
                    self.note_unselected(database, names).await?;
                }
            }
        }
        Ok(())
    }

    /// Fails if the copy has met a loss that the plan did not foresee.
    pub(crate) async fn refuse_loss(&self) -> Result<(), String> {
        if !self.too_large.is_empty() && !self.scope.request.accepts_loss {
            return Err(refusal(TOO_LARGE_TITLE, &self.too_large, TOO_LARGE));
        }
        if !self.write_back.withheld.is_empty() && !self.scope.request.accepts_loss {
            return Err(refusal(CONFLICT_TITLE, &self.write_back.withheld, CONFLICT));
        }
        if !self.unselected.is_empty() {
            return Err(refusal("written during the move", &self.unselected, IN_USE));
        }
        self.plan.room.check_again(self.scope).await
    }

    /// Fails if the verification has found a difference that no client of a node has caused. Only
    /// during a cutover have the nodes reported all changes.
    pub(crate) fn refuse_differences(&self) -> Result<(), String> {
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
    pub(crate) fn accepted_losses(&self) -> Vec<String> {
        let mut lines = Summary::of(&self.unexplained).lines(UNEXPLAINED_TITLE);
        if self.too_large.len() as u64 != self.plan.keys.too_large.keys() {
            lines.extend(Summary::of(&self.too_large).lines(TOO_LARGE_TITLE));
        }
        if self.write_back.withheld.len() as u64 > self.plan.keys.withheld_keys() {
            lines.extend(Summary::of(&self.write_back.withheld).lines(CONFLICT_TITLE));
        }
        lines
    }

    /// Removes the keys that this move has added to the target. No cutover may be able to finish.
    pub(crate) async fn undo(&mut self) -> Result<(), String> {
        self.scope.progress.set("removing the copied keys".to_owned());
        let mut pages = self.scope.target_pages().await?;
        while let Some((database, mut names)) = pages.next().await? {
            names.retain(|name| self.has_written(database, name));
            if let Deletable::Moved(ledger) = &self.plan.deletable {
                names.retain(|name| !ledger.contains(database, name));
            }
            self.delete(database, &names).await?;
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
                if self.has_written(database, &name) && !content.equals(&Content::absent()) {
                    self.note_difference(database, &name, &content);
                }
                if TYPES.contains(&&*content.kind) {
                    stale.push(name);
                }
            }
            self.deleted += self.delete(database, &stale).await?;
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
        self.note_moved_in(database, &replaced, &contents);
        let outcomes = self.write(database, &replaced, &contents).await?;
        let mut copied = 0;
        for ((name, content), outcome) in replaced.into_iter().zip(contents).zip(outcomes) {
            if outcome == Outcome::Kept {
                continue;
            }
            let shape = content.shape();
            let is_unread = content.items.is_empty() && TYPES.contains(&&*content.kind);
            if outcome == Outcome::TooLarge || is_unread {
                self.moved_in.remove(database, &name);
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

    /// Replaces keys of the target, and deletes those without items.
    async fn write(
        &mut self,
        database: u8,
        names: &[Vec<u8>],
        contents: &[Content],
    ) -> Result<Vec<Outcome>, String> {
        let mut outcomes = Vec::new();
        if self.scope.request.to == Side::Cluster {
            for fits in write_to_cluster(self.scope.keyspace, database, names, contents).await? {
                outcomes.push(if fits { Outcome::Copied } else { Outcome::TooLarge });
            }
            return Ok(outcomes);
        }
        for verdict in self.write_back.write(database, names, contents).await? {
            outcomes.push(match verdict {
                Verdict::Replace | Verdict::Equal => Outcome::Copied,
                Verdict::NewerInRedis | Verdict::Conflict | Verdict::Undecided => Outcome::Kept,
            });
        }
        Ok(outcomes)
    }

    /// Returns how many of these keys the target has lost.
    async fn delete(&mut self, database: u8, names: &[Vec<u8>]) -> Result<u64, String> {
        let contents: Vec<Content> = names.iter().map(|_| Content::absent()).collect();
        let outcomes = self.write(database, names, &contents).await?;
        Ok(outcomes.into_iter().filter(|outcome| *outcome == Outcome::Copied).count() as u64)
    }

    /// Comes before the write, so that an interrupted move knows what to remove.
    fn note_moved_in(&mut self, database: u8, names: &[Vec<u8>], contents: &[Content]) {
        if self.scope.request.to == Side::Redis {
            return;
        }
        for (name, content) in names.iter().zip(contents) {
            if !content.items.is_empty() {
                self.moved_in.insert(database, name);
            }
            self.moved_in.set_stamp(database, name, Stamp::of(content, content.redis_clock_ms));
        }
    }

    /// The application may create a key again that a move in leaves behind, as it does in a cache.
    /// The stamp lets a move back replace the old key.
    async fn stamp_left_behind(&mut self, database: u8, names: &[Vec<u8>]) -> Result<(), String> {
        if self.scope.request.to == Side::Redis {
            return Ok(());
        }
        let mut names = names.to_vec();
        names.retain(|name| self.plan.usage.contains(&Group::of(database, name)));
        for (name, content) in names.iter().zip(self.read_source(database, &names).await?) {
            self.moved_in.set_stamp(database, name, Stamp::of(&content, content.redis_clock_ms));
        }
        Ok(())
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
            || self.scope.keyspace.is_write_blocked(Key { database, name }).await == Ok(true)
    }

    fn may_delete(&self, database: u8, name: &[u8]) -> bool {
        self.plan.deletable.contains(database, name) || self.has_written(database, name)
    }

    fn has_written(&self, database: u8, name: &[u8]) -> bool {
        match self.scope.request.to {
            Side::Cluster => self.moved_in.contains(database, name),
            Side::Redis => self.write_back.written.contains(database, name),
        }
    }
}

fn refusal(title: &str, shapes: &Shapes, remedy: &str) -> String {
    format!("{}\n{remedy}", Summary::of(shapes).lines(title).join("\n"))
}
