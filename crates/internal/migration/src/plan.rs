//! Finds out what a move would copy, leave and delete, and what speaks against it. It only reads.

use std::collections::BTreeSet;

use keyspace::{Key, Kind};
use resp::DATABASES;

use crate::content::{ABSENT, FORBIDDEN, Shape, TYPES};
use crate::control::Move;
use crate::ledger::{Deletable, Ledger};
use crate::room::Room;
use crate::scope::{Pages, Scope};
use crate::store::{BATCH_TIMEOUT, ELEMENTS_MAX};
use crate::summary::{Group, Summary};
use crate::usage::Usage;
use crate::verdict::{Evidence, Verdict};
use crate::{Side, scripts};

pub(crate) const TOO_LARGE_TITLE: &str = "left behind, because they are too large for the port";

pub(crate) const TOO_LARGE: &str = "some keys are too large; leave them out with --match, name a \
    set that only tracks expiry in resp.discard, or add --accept-loss, which signs their users out";

pub(crate) const IN_USE: &str = "clients of the nodes use keys that would stay behind; correct \
    --match or --database, or add --accept-loss if these keys hold no sessions";

pub(crate) const CONFLICT_TITLE: &str =
    "different on the two sides, and a client may have changed them in the Redis";

pub(crate) const CONFLICT: &str = "a move replaces no key that has changed in the Redis; point \
    instances that use it directly at their nodes; then delete these keys in the Redis, so that \
    those of the nodes count, or add --accept-loss, which keeps those of the Redis and may undo \
    logouts";

/// Says that the cluster was empty when a first move in began, so that what a crash of that move has
/// left is known to be copies. No client can select this database.
pub(crate) const ONLY_COPIES: Key<'static> = Key { database: DATABASES, name: b"only copies" };

pub(crate) struct Plan {
    /// The phase before the move.
    pub(crate) phase: u64,
    pub(crate) usage: Usage,
    /// The prefixes that other clients of the Redis use.
    foreign_groups: BTreeSet<Group>,
    /// The move selects only the prefixes that clients of the nodes use.
    selects_used_groups: bool,
    pub(crate) room: Room,
    pub(crate) deletable: Deletable,
    pub(crate) keys: Inventory,
    /// Memory of the target that the copies take.
    added_bytes: u64,
    /// Memory of the target that the replaced and the deleted keys take.
    freed_bytes: u64,
    /// Clients use keys that move. So there is traffic, and it tells which keys they do not use.
    has_seen_clients: bool,
    /// Without a ledger, some stale keys may belong to another application.
    has_doubtful_stale: bool,
}

/// The keys of both sides, by what happens to them.
#[derive(Default)]
pub(crate) struct Inventory {
    pub(crate) moving: Summary,
    /// Not selected or forbidden, with a prefix that clients use.
    left_in_use: Summary,
    /// Not selected or forbidden, with another prefix.
    left_unused: Summary,
    other_types: Summary,
    discarded: Summary,
    pub(crate) too_large: Summary,
    /// One line for each database that the port lacks.
    other_databases: Vec<String>,
    /// The user of the Redis may not write them.
    unwritable: Summary,
    /// Only in the target, where the move deletes them.
    pub(crate) stale: Summary,
    /// Only in the target, where they stay.
    foreign: Summary,
    /// They have moved in and ended, and stay in the Redis because they are not selected.
    revived: Summary,
    /// These three stay as they are in the Redis, for their [`Verdict`].
    newer_in_redis: Summary,
    conflicting: Summary,
    undecided: Summary,
}

impl Inventory {
    pub(crate) fn withheld_keys(&self) -> u64 {
        self.conflicting.keys() + self.undecided.keys()
    }

    /// `None` unless the Redis keeps a key that differs from that of the nodes.
    const fn kept_for(&mut self, verdict: Verdict) -> Option<&mut Summary> {
        match verdict {
            Verdict::Replace | Verdict::Equal => None,
            Verdict::NewerInRedis => Some(&mut self.newer_in_redis),
            Verdict::Conflict => Some(&mut self.conflicting),
            Verdict::Undecided => Some(&mut self.undecided),
        }
    }
}

impl Plan {
    pub(crate) async fn make(
        scope: &Scope<'_>,
        phase: u64,
        usage: Usage,
        foreign_groups: BTreeSet<Group>,
    ) -> Result<Self, String> {
        let mut plan = Self {
            phase,
            usage,
            foreign_groups,
            selects_used_groups: scope.selects_used_groups(),
            room: Room::of_target(scope).await?,
            deletable: deletable(scope, phase).await?,
            keys: Inventory::default(),
            added_bytes: 0,
            freed_bytes: 0,
            has_seen_clients: false,
            has_doubtful_stale: false,
        };
        plan.survey_source(scope).await?;
        plan.survey_target(scope).await?;
        Ok(plan)
    }

    /// The plan for the operator.
    pub(crate) fn lines(&self, request: &Move) -> Vec<String> {
        let keys = &self.keys;
        let unused = if self.knows_usage() {
            "left behind, and no client of the nodes has used their prefix"
        } else {
            "left behind, and not checked whether clients use them"
        };
        let (stale, foreign) = match self.deletable {
            Deletable::All | Deletable::Selected => {
                ("to delete in the nodes, where no client sees them", "")
            }
            Deletable::Moved(_) => (
                "to delete in the Redis, because they have moved in and ended since",
                "kept in the Redis, because they never moved in",
            ),
            Deletable::Groups(_) => (
                "to delete in the Redis, which has no record of a move in, because only it has \
                 them and the nodes have their prefix",
                "kept in the Redis, and not checked whether they are ended sessions",
            ),
        };
        let mut lines = [
            keys.moving.lines("to move"),
            keys.left_in_use.lines("left behind, although clients of the nodes use their prefix"),
            keys.left_unused.lines(unused),
            keys.other_types.lines("left behind, because the port lacks their type"),
            keys.discarded.lines("left behind, because resp.discard names them"),
            keys.too_large.lines(TOO_LARGE_TITLE),
            keys.other_databases.clone(),
            keys.unwritable.lines("forbidden for the user of the Redis"),
            keys.stale.lines(stale),
            keys.foreign.lines(foreign),
            keys.revived.lines("kept in the Redis, although they have moved in and ended since"),
            keys.newer_in_redis.lines("kept as they are in the Redis, where others change them"),
            keys.conflicting.lines(CONFLICT_TITLE),
            keys.undecided.lines(
                "different on the two sides, and no client of the nodes has used their prefix",
            ),
        ]
        .concat();
        if self.selects_used_groups && !keys.left_unused.is_empty() {
            let hint = "beside other clients, only the prefixes move that clients of the nodes have \
                        used since their start; to choose the keys yourself, use --match";
            lines.push(hint.to_owned());
        }
        if keys.moving.is_empty() {
            lines.insert(0, "to move: no keys".to_owned());
        }
        match self.judge_room() {
            Ok(verdict) => lines.push(verdict),
            Err(verdict) if request.accepts_loss => lines.push(verdict),
            Err(_) => {}
        }
        lines
    }

    /// Why the move must not begin, each with its remedy.
    pub(crate) fn obstacles(&self, request: &Move) -> Vec<String> {
        let mut obstacles = if request.accepts_loss { Vec::new() } else { self.losses() };
        if self.selects_used_groups && !self.keys.left_unused.is_empty() && !self.knows_usage() {
            let obstacle = "the nodes cannot tell which keys belong to your application; let it \
                            serve a signed-in user first, or name its keys with --match";
            obstacles.push(obstacle.to_owned());
        }
        if !self.keys.unwritable.is_empty() {
            let obstacle = "the user of the Redis may not write some keys; allow it their prefix";
            obstacles.push(obstacle.to_owned());
        }
        if request.to == Side::Redis && !request.deletes_stale && !self.keys.stale.is_empty() {
            let obstacle = "ended sessions must be deleted in the Redis, or their users are signed \
                            in again; check the keys to delete, and add --delete-stale";
            obstacles.push(obstacle.to_owned());
        }
        obstacles
    }

    /// What `--accept-loss` accepts.
    pub(crate) fn losses(&self) -> Vec<String> {
        let keys = &self.keys;
        let mut losses = Vec::new();
        if !keys.left_in_use.is_empty() {
            losses.push(IN_USE);
        } else if !keys.left_unused.is_empty() && !self.knows_usage() && !self.selects_used_groups {
            losses.push(if self.usage.is_complete() {
                "keys would stay behind, and no client of the nodes has used the keys to move; \
                 correct --match or --database, let the application serve a signed-in user first, \
                 or add --accept-loss if the other keys hold no sessions"
            } else {
                "keys would stay behind, and a node cannot tell which keys its clients use, because \
                 it sees too many prefixes; add --accept-loss if these keys hold no sessions"
            });
        }
        if !keys.too_large.is_empty() {
            losses.push(TOO_LARGE);
        }
        if !keys.foreign.is_empty() && matches!(self.deletable, Deletable::Groups(_)) {
            losses.push(
                "the Redis has no record of a move in, so the keys that it keeps may be ended \
                 sessions; if so, delete them there; if not, leave them out with --match, or add \
                 --accept-loss, which keeps them",
            );
        }
        if self.has_doubtful_stale {
            losses.push(
                "the Redis has no record of a move in, so the keys to delete may belong to another \
                 application; name your sessions with --match",
            );
        }
        if !keys.revived.is_empty() {
            losses.push(
                "ended keys would be valid again; correct --match or --database, or add \
                 --accept-loss if these keys hold no sessions",
            );
        }
        if !keys.conflicting.is_empty() {
            losses.push(CONFLICT);
        }
        if !keys.undecided.is_empty() {
            losses.push(
                "some keys differ that may belong to another application; if they belong to yours, \
                 name all its keys with --match; add --accept-loss to keep the others as they are \
                 in the Redis",
            );
        }
        if !keys.stale.is_empty() && matches!(self.deletable, Deletable::Selected) {
            losses.push(
                "the nodes have keys from before resp.move_from; remove that setting to serve them \
                 again, or add --accept-loss, which deletes them",
            );
        }
        losses.into_iter().map(str::to_owned).chain(self.judge_room().err()).collect()
    }

    /// For a move back.
    pub(crate) fn evidence(&self, scope: &Scope<'_>, key: Key<'_>) -> Evidence {
        let group = Group::of(key.database, key.name);
        Evidence {
            history: self.deletable.history(key.database, key.name),
            is_used: self.usage.contains(&group),
            is_named: scope.is_named(key.name),
            is_used_by_others: self.foreign_groups.contains(&group),
        }
    }

    /// A move in may replace every key of the nodes, because no client sees these keys.
    async fn verdicts(
        &self,
        scope: &Scope<'_>,
        database: u8,
        names: &[Vec<u8>],
    ) -> Result<Vec<Verdict>, String> {
        if scope.request.to == Side::Cluster {
            return Ok(vec![Verdict::Replace; names.len()]);
        }
        let in_nodes = scope.source.read(database, names).await?;
        let in_redis = scope.target.read(database, names).await?;
        let mut verdicts = Vec::new();
        for ((name, ours), theirs) in names.iter().zip(&in_nodes).zip(&in_redis) {
            verdicts.push(self.evidence(scope, Key { database, name }).judge(ours, theirs));
        }
        Ok(verdicts)
    }

    const fn knows_usage(&self) -> bool {
        self.has_seen_clients && self.usage.is_complete()
    }

    fn judge_room(&self) -> Result<String, String> {
        self.room.judge(self.added_bytes.saturating_sub(self.freed_bytes))
    }

    async fn survey_source(&mut self, scope: &Scope<'_>) -> Result<(), String> {
        for (database, keys) in scope.source.databases().await?.split_off(&DATABASES.into()) {
            self.keys.other_databases.push(format!(
                "left behind: {} keys in database {database}, which the port lacks",
                keys.unwrap_or_default()
            ));
        }
        let mut surveyed = 0;
        let mut pages = Pages::of(scope.source).await?;
        while let Some((database, names)) = pages.next().await? {
            surveyed += names.len();
            let shapes = scope.source.shapes(database, &names).await?;
            let verdicts = self.verdicts(scope, database, &names).await?;
            let mut moving = Vec::new();
            for ((name, shape), verdict) in names.into_iter().zip(shapes).zip(verdicts) {
                if self.classify(scope, Key { database, name: &name }, &shape, verdict) {
                    moving.push(name);
                }
            }
            for (name, old) in moving.iter().zip(scope.target.shapes(database, &moving).await?) {
                self.freed_bytes += self.room.cost(name, &old);
                if old.kind == FORBIDDEN {
                    self.keys.unwritable.add(database, name, &old);
                }
            }
            scope.progress.set(format!("planning: looked at {surveyed} keys"));
        }
        Ok(())
    }

    /// Counts a key of the source. Returns true if it is to move.
    fn classify(
        &mut self,
        scope: &Scope<'_>,
        key: Key<'_>,
        shape: &Shape,
        verdict: Verdict,
    ) -> bool {
        let Key { database, name } = key;
        let group = Group::of(database, name);
        // Only clients of the nodes can have given the nodes what the Redis lacks.
        let is_newer_in_nodes = scope.request.to == Side::Redis && verdict == Verdict::Replace;
        let is_used = is_newer_in_nodes || self.usage.contains(&group);
        let keys = &mut self.keys;
        let staying = if shape.kind == ABSENT {
            return false;
        } else if shape.kind != FORBIDDEN && !TYPES.contains(&&*shape.kind) {
            &mut keys.other_types
        } else if scope.is_discarded(name, &shape.kind) {
            &mut keys.discarded
        } else if let Some(kept) = keys.kept_for(verdict) {
            kept
        } else if shape.kind == FORBIDDEN || !scope.is_selected(database, name) {
            if is_used { &mut keys.left_in_use } else { &mut keys.left_unused }
        } else if scope.request.to == Side::Cluster && is_too_large(scope, key, shape) {
            &mut keys.too_large
        } else {
            keys.moving.add(database, name, shape);
            self.added_bytes += self.room.cost(name, shape);
            self.has_seen_clients |= is_used;
            if let Deletable::Groups(groups) = &mut self.deletable {
                groups.insert(group);
            }
            return true;
        };
        staying.add(database, name, shape);
        false
    }

    async fn survey_target(&mut self, scope: &Scope<'_>) -> Result<(), String> {
        scope.progress.set("planning: looking for ended sessions".to_owned());
        let mut pages = Pages::of(scope.target).await?;
        while let Some((database, names)) = pages.next().await? {
            self.count_revived(scope, database, &names).await?;
            let names = scope.surplus(database, names, &self.deletable).await?;
            let shapes = scope.target.shapes(database, &names).await?;
            let mut ended = Vec::new();
            for (name, shape) in names.into_iter().zip(shapes) {
                if !TYPES.contains(&&*shape.kind) {
                    continue;
                }
                if self.deletable.contains(database, &name) {
                    ended.push((name, shape));
                } else if !scope.is_discarded(&name, &shape.kind) {
                    self.keys.foreign.add(database, &name, &shape);
                }
            }
            for (name, shape) in self.without_kept(scope, database, ended).await? {
                self.has_doubtful_stale |= matches!(self.deletable, Deletable::Groups(_))
                    && !is_recognizable(scope, &Group::of(database, &name));
                self.keys.stale.add(database, &name, &shape);
                self.freed_bytes += self.room.cost(&name, &shape);
            }
        }
        Ok(())
    }

    async fn count_revived(
        &mut self,
        scope: &Scope<'_>,
        database: u8,
        names: &[Vec<u8>],
    ) -> Result<(), String> {
        let Deletable::Moved(ledger) = &self.deletable else { return Ok(()) };
        let mut names = names.to_vec();
        names.retain(|name| !scope.is_selected(database, name) && ledger.contains(database, name));
        let in_source = scope.source.types(database, &names).await?;
        let in_target = scope.target.shapes(database, &names).await?;
        let mut ended = Vec::new();
        for ((name, kind), shape) in names.into_iter().zip(in_source).zip(in_target) {
            if kind == ABSENT && shape.kind != ABSENT {
                ended.push((name, shape));
            }
        }
        for (name, shape) in self.without_kept(scope, database, ended).await? {
            self.keys.revived.add(database, &name, &shape);
        }
        Ok(())
    }

    /// Counts the keys of the target that stay for their verdict, and returns the others.
    async fn without_kept(
        &mut self,
        scope: &Scope<'_>,
        database: u8,
        keys: Vec<(Vec<u8>, Shape)>,
    ) -> Result<Vec<(Vec<u8>, Shape)>, String> {
        let names: Vec<Vec<u8>> = keys.iter().map(|(name, _)| name.clone()).collect();
        let verdicts = self.verdicts(scope, database, &names).await?;
        let mut others = Vec::new();
        for ((name, shape), verdict) in keys.into_iter().zip(verdicts) {
            match self.keys.kept_for(verdict) {
                Some(kept) => kept.add(database, &name, &shape),
                None => others.push((name, shape)),
            }
        }
        Ok(others)
    }
}

/// True if the operator has named the keys, or if the nodes have taken keys with this prefix from
/// this Redis. Unrelated keys share the empty prefix, and Django's `:1:`.
fn is_recognizable(scope: &Scope<'_>, group: &Group) -> bool {
    !scope.request.patterns.is_empty()
        || (scope.transfers.has_keys_at_first() && group.prefix.contains(char::is_alphabetic))
}

async fn deletable(scope: &Scope<'_>, phase: u64) -> Result<Deletable, String> {
    if scope.request.to == Side::Cluster {
        let has_only_copies =
            phase > 0 || matches!(scope.keyspace.peek(ONLY_COPIES).await, Ok(Some(_)));
        return Ok(if has_only_copies { Deletable::All } else { Deletable::Selected });
    }
    let redis = scope.transfers;
    let read = scripts::read_ledger(&redis.prefix, phase);
    Ok(match redis.ask::<Option<Vec<u8>>>(0, read, BATCH_TIMEOUT).await? {
        Some(bytes) => Deletable::Moved(Ledger::from_bytes(&bytes)),
        None => Deletable::Groups(Default::default()),
    })
}

fn is_too_large(scope: &Scope<'_>, key: Key<'_>, shape: &Shape) -> bool {
    let kind = match &*shape.kind {
        "string" => Kind::String,
        "hash" => Kind::Hash,
        "set" => Kind::Set,
        _ => Kind::SortedSet,
    };
    shape.elements > ELEMENTS_MAX
        || !scope.keyspace.may_hold(key, kind, shape.elements, shape.bytes)
}
