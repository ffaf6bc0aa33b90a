//! Tells the [`Withdrawal`] of this node whom it reaches and who visits it, and carries out what it
//! decides.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use protocol::{Reach, TICK_GAP_MS_MAX, UnavailableReason, Withdrawal};
use session::{SessionKey, Side, Time, VersionToken};

use super::Driver;
use crate::cluster::peers::ClusterState;
use crate::config::{Config, WithoutMajority, shared};

/// Why a node has withdrawn, and what to do. Fixed members have no seeds, and refuse to recover.
pub(crate) fn withdrawn_message(missing: &[String], has_fixed_members: bool) -> String {
    let reason = UnavailableReason::Withdrawn;
    let missing = if missing.is_empty() {
        String::new()
    } else {
        format!(" (missing: {})", missing.join(", "))
    };
    let (addresses, if_dead) = if has_fixed_members {
        ("cluster.members", "start them again")
    } else {
        ("cluster.seeds", "run `replica-node members recover --yes` on it")
    };
    format!(
        "{reason}{missing}: open the UDP port between the nodes, or correct {addresses}. This node \
         returns when it reaches the others, or at most two minutes after their last sign \
         (cluster.withdraw_when_split). If they are dead, {if_dead}"
    )
}

/// The [`Withdrawal`], and copies of its state that a request reads without a lock.
pub(super) struct SharedWithdrawal {
    is_enabled: bool,
    has_fixed_members: bool,
    /// Lock it last.
    machine: Mutex<Withdrawal>,
    /// The members and the missing nodes, as the membership task counts them.
    expected_nodes: AtomicUsize,
    /// False while the machine has no side, and so takes no interest in requests.
    has_side: AtomicBool,
    /// Until this cluster time, in milliseconds, the machine puts no side into tokens.
    plain_tokens_until: AtomicU64,
    is_withdrawn: AtomicBool,
}

impl SharedWithdrawal {
    pub(super) fn new(config: &Config) -> Self {
        let cluster = config.cluster();
        // With `Refuse`, a minority needs no proof.
        let serves = cluster.without_majority == WithoutMajority::Serve;
        Self {
            is_enabled: cluster.withdraw_when_split && serves,
            has_fixed_members: cluster.is_fixed(),
            machine: Mutex::default(),
            expected_nodes: AtomicUsize::new(0),
            has_side: AtomicBool::new(false),
            plain_tokens_until: AtomicU64::new(u64::MAX),
            is_withdrawn: AtomicBool::new(false),
        }
    }

    fn has_side(&self) -> bool {
        self.has_side.load(Ordering::Relaxed)
    }
}

impl Driver {
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.withdrawal.is_withdrawn.load(Ordering::Relaxed)
    }

    /// What the version token of a session must say about this node.
    pub(crate) fn side_for_tokens(&self, cluster_time: Time) -> Option<Side> {
        if cluster_time.0 <= self.withdrawal.plain_tokens_until.load(Ordering::Relaxed) {
            return None;
        }
        self.withdrawal.machine.lock().side_for_tokens(self.clock.now())
    }

    /// See [`Withdrawal::handle_stop`].
    pub(crate) fn note_stop(&self) {
        self.withdrawal.machine.lock().handle_stop();
        self.idle_period.end();
    }

    /// See [`Withdrawal::handle_others_gone`].
    pub(crate) fn note_others_gone(&self) {
        self.withdrawal.machine.lock().handle_others_gone(self.clock.now());
    }

    /// True if the session of this token, which no reachable node has, may live on another side.
    pub(super) fn may_live_on_other_side(&self, token: &VersionToken) -> bool {
        if !self.withdrawal.has_side() {
            return false;
        }
        let now = self.clock.now();
        token.may_expire >= now && self.withdrawal.machine.lock().may_lack_sessions(now)
    }

    /// A client has sent a valid version token for the session `key`, which `signer` has signed.
    pub(crate) fn note_visitor(&self, key: SessionKey, token: &VersionToken, signer: Option<Side>) {
        // A node that has just resumed or joined does not know yet whom it reaches.
        if self.withdrawal.has_side() && self.pause_reason().is_none() && *self.synced.borrow() {
            let mut machine = self.withdrawal.machine.lock();
            machine.handle_visitor(key, &token.version, signer, self.clock.now());
        }
    }

    pub(crate) fn expect_nodes(&self, count: usize) {
        self.withdrawal.expected_nodes.store(count, Ordering::Relaxed);
    }

    /// Withdraws this node, or lets it return.
    // Rule withdraw-on-proof (G13).
    pub(super) fn review_withdrawal(&self, cluster: &ClusterState, now: Time) {
        let withdrawal = &self.withdrawal;
        let Some(own) = self.peers.own_incarnation(&cluster.view) else { return };
        if !withdrawal.is_enabled {
            return;
        }
        let expected = withdrawal.expected_nodes.load(Ordering::Relaxed);
        let reach = Reach {
            processes: cluster.reached_members(own),
            expected: expected.max(cluster.view.members.len()),
        };
        let has_dissent = self.is_disputed(shared::WITHDRAW_WHEN_SPLIT);
        let is_withdrawn = {
            let mut machine = withdrawal.machine.lock();
            if has_dissent {
                machine.handle_dissent(now);
            }
            machine.handle_tick(reach, now);
            withdrawal.has_side.store(machine.side(now).is_some(), Ordering::Relaxed);
            let plain_until = match machine.side_for_tokens(now) {
                Some(_) => Time::default(),
                None => self.clock.cluster_time().plus(TICK_GAP_MS_MAX),
            };
            withdrawal.plain_tokens_until.store(plain_until.0, Ordering::Relaxed);
            machine.is_withdrawn()
        };
        if self.is_withdrawn() == is_withdrawn {
            return;
        }
        // The shards come first, so that no write passes while one of them still serves old copies.
        self.call_all(|node, now| node.handle_minority(is_withdrawn, now));
        withdrawal.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        if is_withdrawn {
            tracing::error!("{}", withdrawn_message(&[], withdrawal.has_fixed_members));
        } else {
            tracing::info!("this node is no longer withdrawn");
        }
    }
}
