//! The tie to a Redis that keys move from or back to.
//!
//! At any time one side has the keys, and all nodes run all commands there. A *turn* counts the
//! moves: Redis has the keys in even turns, the cluster in odd ones. It only grows, and both sides
//! store it, so a node still knows it after one side is gone.
//!
//! A move copies all keys while commands go on, and then the keys that have changed meanwhile.
//! For the last of these, all nodes *hold* their commands. One script in Redis then raises the
//! turn, if the hold still lasts and no changed key is left.
//!
//! - **In.** A forwarded command notes its keys and reads the turn in the same transaction. So it
//!   is either copied, or sees the new turn and runs again in the cluster.
//! - **Back.** Each node notes the keys itself, and sends them before it confirms the hold. It goes
//!   on only when it knows how the hold has ended. A restart loses the notes, and fails the move.
//!
//! ```text
//! upstream  connections to the Redis, and their errors
//! scripts   what is stored in the Redis, and the scripts that change it
//! route     runs a client's command on the side that has the keys
//! follow    keeps this node's knowledge up to date, and confirms the steps of a move
//! mover     the steps of a move
//! copy      makes the keys of one side equal to those of the other
//! store     reads and writes whole keys on either side
//! summary   describes keys without their names
//! control   the command that starts a move, and its client
//! ```

mod control;
mod copy;
mod follow;
mod mover;
mod route;
mod scripts;
mod store;
mod summary;
mod upstream;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use keyspace::{MESSAGES_WAITING_MAX, Message};
use parking_lot::Mutex;
use replica::Replica;
use replica::keyspace::cluster_mark;
use tokio::sync::{RwLock, broadcast, watch};

pub(crate) use control::Control;
pub use control::{Move, request_move};
pub(crate) use follow::follow;
pub(crate) use route::{Call, route};
pub use upstream::Upstream;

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
    const fn in_turn(turn: u64) -> Self {
        if turn.is_multiple_of(2) { Self::Redis } else { Self::Cluster }
    }
}

pub(crate) struct Tie {
    upstream: Upstream,
    replica: Replica,
    state: watch::Sender<State>,
    /// Each command has a read lock while it runs. A hold is the write lock.
    gate: RwLock<()>,
    /// Keys that this node has changed during a move back, as [`scripts::change`] encodes them.
    unsent_changes: Mutex<BTreeSet<Vec<u8>>>,
    /// How often `unsent_changes` has overflowed.
    overflows: AtomicU64,
    /// The messages of the side that has the keys.
    messages: broadcast::Sender<Message>,
}

/// What this node knows.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct State {
    /// The highest turn that either side has reported.
    reported_turn: u64,
    has_asked_cluster: bool,
    has_asked_redis: bool,
    /// The last question to Redis has failed.
    is_redis_silent: bool,
    is_moving: bool,
    /// Redis has stopped answering during a hold, so the turn may have changed.
    is_in_doubt: bool,
}

impl Tie {
    pub(crate) fn new(replica: &Replica, mut upstream: Upstream) -> Self {
        if let Some(mark) = cluster_mark(replica) {
            upstream.prefix = format!("{}{mark:016x}:", scripts::PREFIX);
        }
        Self {
            upstream,
            replica: replica.clone(),
            state: watch::Sender::default(),
            gate: RwLock::default(),
            unsent_changes: Mutex::default(),
            overflows: AtomicU64::new(0),
            messages: broadcast::Sender::new(MESSAGES_WAITING_MAX),
        }
    }

    pub(crate) fn side(&self) -> Side {
        Side::in_turn(self.turn())
    }

    /// True if a read of this node's store needs no further check.
    pub(crate) fn may_read_locally(&self) -> bool {
        let state = self.state();
        state.is_known() && !state.is_moving && self.side() == Side::Cluster
    }

    /// True if commands fail because of the Redis. After a move in, it may be gone for good.
    pub(crate) fn lacks_redis(&self) -> bool {
        let state = self.state();
        let is_answering = state.has_asked_redis && !state.is_redis_silent;
        !is_answering && (self.side() == Side::Redis || state.is_in_doubt)
    }

    pub(crate) fn messages(&self) -> broadcast::Receiver<Message> {
        self.messages.subscribe()
    }

    fn state(&self) -> State {
        *self.state.borrow()
    }

    fn turn(&self) -> u64 {
        self.state().reported_turn.max(self.upstream.first_turn)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            let before = *state;
            change(state);
            *state != before
        });
    }

    fn handle_turn(&self, turn: u64) {
        if turn > self.state().reported_turn {
            self.update(|state| state.reported_turn = state.reported_turn.max(turn));
        }
    }

    /// Waits until `condition` holds. It is checked after each change of the state.
    async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        let mut changes = self.state.subscribe();
        while !condition(self) && changes.changed().await.is_ok() {}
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
    const fn is_known(self) -> bool {
        self.has_asked_cluster && self.has_asked_redis
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bound_unsent_changes_max() {
        let upstream = Upstream::new("resp.move_to", "redis://127.0.0.1", Side::Cluster).unwrap();
        let tie = Tie::new(&Replica::local().await.unwrap(), upstream);
        tie.note_changes((0..UNSENT_CHANGES_MAX).map(|number| number.to_be_bytes().to_vec()));
        assert_eq!(tie.overflows.load(Ordering::Relaxed), 0);
        tie.note_changes([b"one more".to_vec()]);
        assert_eq!(tie.overflows.load(Ordering::Relaxed), 1);
        assert!(tie.unsent_changes.lock().is_empty());
    }
}
