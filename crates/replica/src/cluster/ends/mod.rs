//! What one shard remembers of ended sessions: a count for each cause, and the latest ends.
//!
//! Every owner of a session notes its end, and nothing of this is replicated or stored. Names of
//! users and keys are kept only as hashes, because the name of a key may contain a session id.

mod cause;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};

use protocol::{EndOrigin, Node, SessionEnd, Store};
use session::reserved::RECORD_IDENTITY;
use session::{EndReason, Population, Session, SessionKey, Time, Tombstone, UserName};
use strum::VariantArray as _;

pub(crate) use self::cause::{EndCause, EndKind, store_expiry};
use crate::limits::{ENDS_BYTES_MAX, ENDS_KEPT_MAX, KEY_ID_BYTES_MIN, SHARDS};

const ENDS_PER_SHARD_MAX: usize = ENDS_KEPT_MAX / SHARDS as usize;

// A queue doubles its capacity, so only a power of two wastes nothing.
const _: () = assert!(ENDS_PER_SHARD_MAX.is_power_of_two());
const _: () = assert!(ENDS_KEPT_MAX * size_of::<Entry>() <= ENDS_BYTES_MAX);

/// How many ends this node has counted, by kind and cause.
pub(crate) type EndCounts = BTreeMap<&'static str, BTreeMap<&'static str, u64>>;

/// The ends of one shard since the start of this process.
#[derive(Default)]
pub(crate) struct EndHistory {
    counts: [[u64; EndCause::VARIANTS.len()]; EndKind::VARIANTS.len()],
    /// Sessions and refresh tokens. Anonymous sessions are left out: crawlers would push all others
    /// out.
    of_users: LatestEnds,
    /// Locks and rate limiters would do the same, so keys have their own queue.
    of_keys: LatestEnds,
    hasher: RandomState,
}

#[derive(Default)]
struct LatestEnds {
    /// In the order in which this node noticed them.
    entries: VecDeque<Entry>,
    /// The latest end that was dropped for lack of room.
    dropped_until: Option<Time>,
}

struct Entry {
    end: FoundEnd,
    /// The hash of the name of the user or key.
    name: u64,
    /// For a key: the hash of the end of its name, which its cookie usually has too.
    name_end: u64,
}

/// The sessions whose ends an operator asks for.
pub(crate) enum EndQuery {
    User(UserName),
    /// Those that some cookies name.
    Named {
        sessions: BTreeSet<SessionKey>,
        /// Whole names of keys.
        key_names: Vec<String>,
        /// Ids with which names of keys may end.
        key_ids: Vec<String>,
    },
}

/// An end that matches a query.
#[derive(Clone, Copy)]
pub(crate) struct FoundEnd {
    pub(crate) key: SessionKey,
    pub(crate) kind: EndKind,
    pub(crate) cause: EndCause,
    pub(crate) began: Time,
    pub(crate) ended: Time,
}

/// What this node knows about a query.
#[derive(Default)]
pub(crate) struct FoundEnds {
    pub(crate) ends: Vec<FoundEnd>,
    /// Ends until this time may have been dropped to make room.
    pub(crate) dropped_until: Option<Time>,
    /// When another member last left or restarted.
    pub(crate) last_departure: Option<Time>,
    /// For a user: when an operator last signed everybody out.
    pub(crate) everybody: Option<Time>,
}

impl EndHistory {
    pub(crate) fn note(&mut self, store: &Store, mut end: SessionEnd) {
        let is_of_everybody = is_of_everybody(store, &end);
        if is_of_everybody {
            end.origin = Some(EndOrigin::Operator);
        }
        let kind = EndKind::of(&end.session);
        let Some((cause, ended)) = EndCause::of(kind, &end) else { return };
        self.counts[kind as usize][cause as usize] += u64::from(end.is_counted);
        let Some(user) = &end.session.header.user else { return };
        let (name, name_end) = if kind == EndKind::Key {
            let name = key_name(&end.session);
            (self.hash(name), self.hash_end(name))
        } else {
            (self.hash(user.as_str().as_bytes()), 0)
        };
        let latest = if kind == EndKind::Key { &mut self.of_keys } else { &mut self.of_users };
        if latest.entries.len() >= ENDS_PER_SHARD_MAX {
            // After a breach, the ends before the sign-out are the ones that people look for.
            if is_of_everybody {
                latest.dropped_until = latest.dropped_until.max(Some(ended));
                return;
            }
            let dropped = latest.entries.pop_front().map(|oldest| oldest.end.ended);
            latest.dropped_until = latest.dropped_until.max(dropped);
        }
        let began = end.session.header.created.hlc.time();
        let end = FoundEnd { key: end.key, kind, cause, began, ended };
        latest.entries.push_back(Entry { end, name, name_end });
    }

    /// Adds the counts of this shard, also those that are 0.
    pub(crate) fn add_counts_to(&self, sums: &mut EndCounts) {
        for &kind in EndKind::VARIANTS {
            let sums = sums.entry(kind.into()).or_default();
            for cause in kind.causes() {
                *sums.entry(cause.into()).or_default() +=
                    self.counts[kind as usize][*cause as usize];
            }
        }
    }

    /// Adds what this shard, whose state machine is `node`, knows about the query.
    pub(crate) fn find(&self, node: &Node, query: &EndQuery, now: Time, found: &mut FoundEnds) {
        let store = node.store();
        let (entries, live): (Vec<&Entry>, Vec<(SessionKey, &Session)>) = match query {
            EndQuery::User(user) if !store.holds(user.key().slot()) => return,
            EndQuery::User(user) => {
                let everybody = store.tombstone(Population::Sessions.key_in(user.key().slot()));
                found.everybody = everybody.map(Tombstone::signed_out_at);
                (self.entries_of(user), store.sessions_of(user.key()).collect())
            }
            EndQuery::Named { sessions, key_names, key_ids } => {
                found.dropped_until = found.dropped_until.max(self.of_keys.dropped_until);
                let live = sessions.iter().filter_map(|key| Some((*key, store.session(*key)?)));
                (self.entries_named(sessions, key_names, key_ids), live.collect())
            }
        };
        for &Entry { end, .. } in entries {
            // A copy that has timed out here returns if the session was used beyond a partition.
            if store.session(end.key).is_none() {
                found.ends.push(end);
            }
        }
        for (key, session) in live {
            if let Some(ended) = store_expiry(session).filter(|expiry| *expiry <= now)
                && node.is_authoritative_for(key)
            {
                let kind = EndKind::of(session);
                let began = session.header.created.hlc.time();
                found.ends.push(FoundEnd { key, kind, cause: EndCause::Expired, began, ended });
            }
        }
        found.dropped_until = found.dropped_until.max(self.of_users.dropped_until);
        found.last_departure = found.last_departure.max(node.last_departure());
    }

    fn entries_of(&self, user: &UserName) -> Vec<&Entry> {
        let name = self.hash(user.as_str().as_bytes());
        self.of_users.entries.iter().filter(|entry| entry.name == name).collect()
    }

    fn entries_named(
        &self,
        sessions: &BTreeSet<SessionKey>,
        key_names: &[String],
        key_ids: &[String],
    ) -> Vec<&Entry> {
        let names: BTreeSet<u64> = key_names.iter().map(|it| self.hash(it.as_bytes())).collect();
        let ids: BTreeSet<u64> = key_ids.iter().map(|it| self.hash_end(it.as_bytes())).collect();
        let mut entries = Vec::new();
        for entry in self.of_users.entries.iter().chain(&self.of_keys.entries) {
            let is_named_key = entry.end.kind == EndKind::Key
                && (names.contains(&entry.name) || ids.contains(&entry.name_end));
            if is_named_key || sessions.contains(&entry.end.key) {
                entries.push(entry);
            }
        }
        entries
    }

    fn hash(&self, name: &[u8]) -> u64 {
        self.hasher.hash_one(name)
    }

    fn hash_end(&self, name: &[u8]) -> u64 {
        self.hash(&name[name.len().saturating_sub(KEY_ID_BYTES_MIN)..])
    }
}

/// True if the session has ended because everybody was signed out. Only an operator can do that.
fn is_of_everybody(store: &Store, end: &SessionEnd) -> bool {
    if end.reason != Some(EndReason::Forced) {
        return false;
    }
    let Session { header, attributes, .. } = &end.session;
    let Some(population) = Population::of(header, attributes) else { return false };
    let tombstone = store.tombstone(population.key_in(end.key.slot()));
    tombstone.is_some_and(|all| all.ends_session_of(header.created))
}

/// The name of the key to which a record belongs.
fn key_name(record: &Session) -> &[u8] {
    let identity = record.attributes.register(RECORD_IDENTITY).unwrap_or_default();
    identity.get(1..).unwrap_or_default()
}
