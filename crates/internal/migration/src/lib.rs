//! Live migration of the keys from a Redis to the cluster, and back.
//!
//! At any time one side has the keys, and all nodes run all commands there. The *phase* counts the
//! moves: Redis has the keys in even phases, the cluster in odd ones. It only grows, and both sides
//! store it, so a node still knows it after one side is gone.
//!
//! A move first makes a *plan*, and stops if that shows a loss. It copies all keys while commands go
//! on, compares both sides, and then copies the keys that have changed meanwhile. It copies the last
//! of these in a *cutover*, during which all nodes hold their commands. One script in Redis then
//! raises the phase, if the cutover still lasts and no changed key is left.
//!
//! - **In.** A script follows each forwarded command, notes its keys and reads the phase. So the
//!   command is either copied, or sees the new phase and runs again in the cluster.
//! - **Back.** Each node notes the keys itself, and sends them before it confirms the cutover. It
//!   goes on only when it knows how that has ended. A restart loses the notes, and fails the move.
//!
//! The Redis port calls this crate, which knows no connection of a client and runs no Lua. The trait
//! [`PortScripts`] is all that it asks of the port.
//!
//! ```text
//! every node   proxy        runs a client's command on the side that has the keys
//!              usage        which prefixes those commands name
//!              rehearsal    what their scripts need, and the port lacks
//!              participant  learns the phase, and confirms the steps of a move
//!              agreement    stops a port whose setting contradicts that of the others
//! one node     control      the command that starts a move, and its client
//!              mover        the steps of a move
//!              lease        the move in Redis: confirmations, changes, cutovers
//!              plan         what would move, stay and be deleted; asks clients and room
//!              copy         copies, verifies, and takes back
//!              write_back   replaces keys in the Redis, if their verdict allows that
//! keys         scope        the two sides, and the selected keys
//!              store        reads whole keys (content) on either side, and writes them to the cluster
//!              ledger       which keys have moved, and in which state (stamp)
//!              summary      describes keys without their names
//! the Redis    upstream     connections (stream), and their errors
//!              scripts      what is stored there, and the scripts that change it
//! ```

mod agreement;
mod clients;
mod content;
mod control;
mod copy;
mod lease;
mod ledger;
mod mover;
mod participant;
mod plan;
mod proxy;
mod rehearsal;
mod room;
mod scope;
mod scripts;
mod stamp;
mod store;
mod stream;
mod summary;
mod upstream;
mod usage;
mod verdict;
mod write_back;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use keyspace::{MESSAGES_WAITING_MAX, Message};
use parking_lot::Mutex;
use replica::keyspace::{Keyspace, cluster_mark};
use replica::{PeerStatus, Replica};
use tokio::sync::{RwLock, broadcast, watch};

pub use agreement::{Agreement, watch_other_ports};
pub use control::{Control, Move, connect, request_move};
pub use participant::participate;
pub use proxy::{Call, CallError, changes};
use rehearsal::Rehearsal;
pub use rehearsal::{Needs, PortScripts};
pub use upstream::Upstream;
use usage::Usage;

/// Most changed keys that wait for Redis during a move back: about 25 MB of usual names. Beyond it
/// the move fails, and the commands do not.
const UNSENT_CHANGES_MAX: usize = 250_000;

/// Who has the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The Redis of `resp.move_from` or `resp.move_to`.
    Redis,
    /// The nodes.
    Cluster,
}

impl Side {
    const fn in_phase(phase: u64) -> Self {
        if phase.is_multiple_of(2) { Self::Redis } else { Self::Cluster }
    }
}

/// The part of a port that has a Redis in `resp.move_from` or `resp.move_to`.
pub struct Migration {
    upstream: Upstream,
    replica: Replica,
    keyspace: Keyspace,
    state: watch::Sender<State>,
    /// Each command has a read lock while it runs. A cutover is the write lock.
    gate: RwLock<()>,
    /// Keys that this node has changed during a move back, as [`scripts::change`] encodes them.
    unsent_changes: Mutex<BTreeSet<Vec<u8>>>,
    /// The keys of the commands of this node's clients.
    usage: Mutex<Usage>,
    /// The scripts that this node has forwarded.
    rehearsal: Rehearsal,
    /// How often `unsent_changes` has overflowed.
    overflows: AtomicU64,
    /// The messages of the side that has the keys.
    messages: broadcast::Sender<Message>,
}

/// What this node knows.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct State {
    /// The highest phase that either side has reported.
    reported_phase: u64,
    has_asked_cluster: bool,
    redis: Contact,
    is_moving: bool,
    /// Redis has stopped answering during a cutover, so the phase may have changed.
    is_in_doubt: bool,
}

/// How the last question to Redis has ended.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Contact {
    #[default]
    NotAsked,
    Answering,
    Silent,
}

impl Migration {
    /// Commands wait until the tasks of [`participate`] have asked both sides.
    pub fn new(replica: &Replica, keyspace: &Keyspace, mut upstream: Upstream) -> Self {
        if let Some(mark) = cluster_mark(replica) {
            upstream.prefix = format!("{}{mark:016x}:", scripts::PREFIX);
        }
        Self {
            upstream,
            replica: replica.clone(),
            keyspace: keyspace.clone(),
            state: watch::Sender::default(),
            gate: RwLock::default(),
            unsent_changes: Mutex::default(),
            usage: Mutex::default(),
            rehearsal: Rehearsal::default(),
            overflows: AtomicU64::new(0),
            messages: broadcast::Sender::new(MESSAGES_WAITING_MAX),
        }
    }

    /// Who has the keys, as far as this node knows.
    pub fn side(&self) -> Side {
        Side::in_phase(self.phase())
    }

    /// True if a read of this node's store needs no further check.
    pub fn may_read_locally(&self) -> bool {
        let state = self.state();
        state.knows_side() && !state.is_moving && self.side() == Side::Cluster
    }

    /// Why commands fail, for `/health`.
    pub fn problem(&self) -> Option<&'static str> {
        if !self.lacks_redis() {
            None
        } else if self.upstream.may_be_retired() {
            Some(
                "cannot use the Redis that has the keys; see the log; if the keys have moved in \
                 already, remove resp.move_from",
            )
        } else {
            Some("cannot use the Redis that has the keys; see the log")
        }
    }

    /// True if commands fail because of the Redis. After a move in, it may be gone for good.
    fn lacks_redis(&self) -> bool {
        let state = self.state();
        state.redis != Contact::Answering && (self.side() == Side::Redis || state.is_in_doubt)
    }

    /// The messages for subscribers from now on, from the side that has the keys.
    pub fn messages(&self) -> broadcast::Receiver<Message> {
        self.messages.subscribe()
    }

    /// True once this node has asked both sides who has the keys.
    fn knows_side(&self) -> bool {
        self.state().knows_side()
    }

    fn state(&self) -> State {
        *self.state.borrow()
    }

    fn phase(&self) -> u64 {
        self.state().reported_phase.max(self.upstream.first_phase)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            let before = *state;
            change(state);
            *state != before
        });
    }

    fn handle_phase(&self, phase: u64) {
        if phase > self.state().reported_phase {
            self.update(|state| state.reported_phase = state.reported_phase.max(phase));
        }
    }

    /// Waits until `condition` holds. It is checked after each change of the state.
    async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        let mut changes = self.state.subscribe();
        while !condition(self) && changes.changed().await.is_ok() {}
    }

    /// Notes the keys of a command that has run in the cluster, if they are moving back.
    pub fn note_local_changes(&self, changes: Vec<Vec<u8>>) {
        if self.state().is_moving && self.side() == Side::Cluster {
            self.note_changes(changes);
        }
    }

    fn note_changes(&self, changes: impl IntoIterator<Item = Vec<u8>>) {
        let mut unsent = self.unsent_changes.lock();
        unsent.extend(changes);
        if unsent.len() > UNSENT_CHANGES_MAX {
            unsent.clear();
            self.overflows.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl State {
    fn knows_side(self) -> bool {
        self.has_asked_cluster && self.redis != Contact::NotAsked
    }
}

/// True if a peer has all writes of this node. A write skips a peer that is slow.
const fn has_caught_up(peer: &PeerStatus) -> bool {
    peer.lag_sessions + peer.lag_slots == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) async fn local_migration(upstream: Upstream) -> Migration {
        let replica = Replica::local().await.unwrap();
        Migration::new(&replica, &Keyspace::start(&replica, |_| false).unwrap(), upstream)
    }

    #[tokio::test]
    async fn bound_unsent_changes_max() {
        let upstream = Upstream::new("resp.move_to", "redis://127.0.0.1", Side::Cluster).unwrap();
        let migration = local_migration(upstream).await;
        migration.note_changes((0..UNSENT_CHANGES_MAX).map(|number| number.to_be_bytes().to_vec()));
        assert_eq!(migration.overflows.load(Ordering::Relaxed), 0);
        migration.note_changes([b"one more".to_vec()]);
        assert_eq!(migration.overflows.load(Ordering::Relaxed), 1);
        assert!(migration.unsent_changes.lock().is_empty());
    }
}
