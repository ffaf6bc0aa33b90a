//! Finds out what a move would copy, leave and delete, and what speaks against it. It only reads.

use keyspace::{Key, Kind};
use resp::{ARGUMENTS_MAX, DATABASES};

use super::content::{ABSENT, FORBIDDEN, Shape, TYPES};
use super::control::Move;
use super::ledger::{Deletable, Ledger};
use super::room::Room;
use super::scope::{Pages, Scope};
use super::store::BATCH_TIMEOUT;
use super::summary::{Group, Summary};
use super::usage::Usage;
use super::{Side, scripts};

pub(super) const TOO_LARGE_TITLE: &str = "left behind, because they are too large for the port";

pub(super) const TOO_LARGE: &str = "some keys are too large; leave them out with --match, name a \
    set that only tracks expiry in resp.discard, or add --accept-loss, which signs their users out";

pub(super) const IN_USE: &str = "clients of the nodes use keys that would stay behind; correct \
    --match or --database, or add --accept-loss if these keys hold no sessions";

/// Says that the cluster was empty when a first move in began, so that what a crash of that move has
/// left is known to be copies. No client can select this database.
pub(super) const ONLY_COPIES: Key<'static> = Key { database: DATABASES, name: b"only copies" };

pub(super) struct Plan {
    /// The phase before the move.
    pub(super) phase: u64,
    pub(super) usage: Usage,
    pub(super) room: Room,
    pub(super) deletable: Deletable,
    pub(super) keys: Inventory,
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
pub(super) struct Inventory {
    pub(super) moving: Summary,
    /// Not selected or forbidden, with a prefix that clients use.
    left_in_use: Summary,
    /// Not selected or forbidden, with another prefix.
    left_unused: Summary,
    other_types: Summary,
    discarded: Summary,
    pub(super) too_large: Summary,
    /// One line for each database that the port lacks.
    other_databases: Vec<String>,
    /// The user of the Redis may not write them.
    unwritable: Summary,
    /// Only in the target, where the move deletes them.
    pub(super) stale: Summary,
    /// Only in the target, where they stay.
    foreign: Summary,
    /// They have moved in and ended, and stay in the Redis because they are not selected.
    revived: Summary,
}

impl Plan {
    pub(super) async fn make(scope: &Scope<'_>, phase: u64, usage: Usage) -> Result<Self, String> {
        let mut plan = Self {
            phase,
            usage,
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
    pub(super) fn lines(&self, request: &Move) -> Vec<String> {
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
        ]
        .concat();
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
    pub(super) fn obstacles(&self, request: &Move) -> Vec<String> {
        let mut obstacles = if request.accepts_loss { Vec::new() } else { self.losses() };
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
    pub(super) fn losses(&self) -> Vec<String> {
        let keys = &self.keys;
        let mut losses = Vec::new();
        if !keys.left_in_use.is_empty() {
            losses.push(IN_USE);
        } else if !keys.left_unused.is_empty() && !self.knows_usage() {
            losses.push(if self.usage.is_complete() {
                "keys would stay behind, and no client of the nodes has used the keys to move; \
                 correct --match or --database, let the application serve a signed-in user first, \
                 or add --accept-loss if the other keys hold no sessions"
            } else {
                "keys would stay behind, and a node cannot tell which keys its clients use, because \
                 it has an earlier release or sees too many prefixes; add --accept-loss if these \
                 keys hold no sessions"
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
        if !keys.stale.is_empty() && matches!(self.deletable, Deletable::Selected) {
            losses.push(
                "the nodes have keys from before resp.move_from; remove that setting to serve them \
                 again, or add --accept-loss, which deletes them",
            );
        }
        losses.into_iter().map(str::to_owned).chain(self.judge_room().err()).collect()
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
            let mut moving = Vec::new();
            for (name, shape) in names.into_iter().zip(shapes) {
                if self.classify(scope, Key { database, name: &name }, &shape) {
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
    fn classify(&mut self, scope: &Scope<'_>, key: Key<'_>, shape: &Shape) -> bool {
        let Key { database, name } = key;
        let group = Group::of(database, name);
        // The nodes have no other clients than those of their ports.
        let is_used = scope.request.to == Side::Redis || self.usage.contains(&group);
        let keys = &mut self.keys;
        let staying = if shape.kind == ABSENT {
            return false;
        } else if shape.kind != FORBIDDEN && !TYPES.contains(&&*shape.kind) {
            &mut keys.other_types
        } else if scope.is_discarded(name, &shape.kind) {
            &mut keys.discarded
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
            for (name, shape) in names.iter().zip(scope.target.shapes(database, &names).await?) {
                if !TYPES.contains(&&*shape.kind) {
                    continue;
                }
                if self.deletable.contains(database, name) {
                    self.has_doubtful_stale |= matches!(self.deletable, Deletable::Groups(_))
                        && !is_recognizable(scope, &Group::of(database, name));
                    self.keys.stale.add(database, name, &shape);
                    self.freed_bytes += self.room.cost(name, &shape);
                } else if !scope.is_discarded(name, &shape.kind) {
                    self.keys.foreign.add(database, name, &shape);
                }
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
        for ((name, kind), shape) in names.iter().zip(in_source).zip(in_target) {
            if kind == ABSENT && shape.kind != ABSENT {
                self.keys.revived.add(database, name, &shape);
            }
        }
        Ok(())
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
    shape.elements > ARGUMENTS_MAX
        || !scope.keyspace.may_hold(key, kind, shape.elements, shape.bytes)
}
