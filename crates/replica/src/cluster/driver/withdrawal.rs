//! Tells the [`Withdrawal`] and the [`Shortage`] of this node whom it reaches and who visits it, and
//! carries out what they decide.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use membership_machine::Census;
use parking_lot::Mutex;
use protocol::{
    Against, Headcount, Reach, Shortage, TICK_GAP_MS_MAX, UnavailableReason, Withdrawal,
};
use session::{Incarnation, SessionKey, Side, Time, VersionToken};

use super::Driver;
use crate::cluster::peers::ClusterState;
use crate::config::{Config, WithoutMajority, shared};

/// Why a node has withdrawn, and what to do. Fixed members have no seeds, and refuse to recover.
pub(crate) fn withdrawn_message(
    reason: UnavailableReason,
    missing: &[String],
    has_fixed_members: bool,
) -> String {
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
    let returns = if reason == UnavailableReason::Withdrawn {
        ", or at most two minutes after their last sign (cluster.withdraw_when_split)"
    } else if matches!(reason, UnavailableReason::NoMajority { .. }) {
        " or their replacements (cluster.without_majority = \"refuse\")"
    } else if has_fixed_members {
        " (cluster.withdraw_when_split)"
    } else {
        " or their replacements, or when the seeds have dropped them and cluster.return_within has \
         passed (cluster.withdraw_when_split)"
    };
    format!(
        "{reason}{missing}: open the UDP port between the nodes, or correct {addresses}. This node \
         returns when it reaches the others{returns}. If they are dead, {if_dead}"
    )
}

/// What decides on a withdrawal, and copies of its state that a request reads without a lock.
pub(super) struct SharedWithdrawal {
    /// `cluster.withdraw_when_split`
    is_enabled: bool,
    /// True with `cluster.without_majority = "refuse"`.
    needs_majority: bool,
    has_fixed_members: bool,
    /// True once this node has a Redis port or a store.
    has_clients_without_tokens: AtomicBool,
    /// Lock it last.
    machine: Mutex<Withdrawal>,
    /// Locked after [`ClusterState`], and before the shards.
    count: Mutex<Count>,
    /// False while the machine has no side, and so takes no interest in requests.
    has_side: AtomicBool,
    /// Until this cluster time, in milliseconds, the machine puts no side into tokens.
    plain_tokens_until: AtomicU64,
    /// Lock it last.
    reason: Mutex<Option<UnavailableReason>>,
    /// True while there is a `reason`.
    is_withdrawn: AtomicBool,
}

#[derive(Default)]
struct Count {
    census: Census,
    shortage: Shortage,
    /// What the shards were last told.
    needed_peers: Option<usize>,
    /// True from the log line about a withdrawal until the line about its end.
    is_logged: bool,
}

impl SharedWithdrawal {
    pub(super) fn new(config: &Config) -> Self {
        let cluster = config.cluster();
        Self {
            is_enabled: cluster.withdraw_when_split,
            needs_majority: cluster.without_majority == WithoutMajority::Refuse,
            has_fixed_members: cluster.is_fixed(),
            has_clients_without_tokens: AtomicBool::new(false),
            machine: Mutex::default(),
            count: Mutex::default(),
            has_side: AtomicBool::new(false),
            plain_tokens_until: AtomicU64::new(u64::MAX),
            reason: Mutex::default(),
            is_withdrawn: AtomicBool::new(false),
        }
    }

    /// True if this node withdraws while the silent nodes outnumber those that it reaches.
    pub(super) fn counts_silent_nodes(&self) -> bool {
        self.is_enabled && !self.needs_majority && self.has_clients_without_tokens()
    }

    fn has_clients_without_tokens(&self) -> bool {
        self.has_clients_without_tokens.load(Ordering::Relaxed)
    }

    fn has_side(&self) -> bool {
        self.has_side.load(Ordering::Relaxed)
    }
}

impl Driver {
    /// Why this node has withdrawn, if it has.
    pub(crate) fn withdrawal_reason(&self) -> Option<UnavailableReason> {
        if !self.withdrawal.is_withdrawn.load(Ordering::Relaxed) {
            return None;
        }
        *self.withdrawal.reason.lock()
    }

    /// From now on, this node has clients whose requests do not say what they have seen.
    pub(crate) fn serve_without_tokens(&self) {
        if !self.withdrawal.has_clients_without_tokens.swap(true, Ordering::Relaxed) {
            self.with_cluster(|cluster, now| self.review_withdrawal(cluster, now));
        }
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

    pub(crate) fn handle_census(&self, census: Census) {
        self.withdrawal.count.lock().census = census;
    }

    /// Withdraws this node, or lets it return.
    pub(super) fn review_withdrawal(&self, cluster: &mut ClusterState, now: Time) {
        let withdrawal = &self.withdrawal;
        let Some(own) = self.peers.own_incarnation(&cluster.view) else { return };
        let reason = self.review_shortage(cluster, own, now);
        let has_proof = self.review_proofs(cluster, own, now);
        let reason = reason.or_else(|| has_proof.then_some(UnavailableReason::Withdrawn));
        let is_withdrawn = reason.is_some();
        if self.withdrawal_reason().is_some() != is_withdrawn {
            // The shards come first, so that no write passes while one of them serves old copies.
            self.call_all(|node, now| node.handle_minority(is_withdrawn, now));
        }
        *withdrawal.reason.lock() = reason;
        withdrawal.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);

        let mut count = withdrawal.count.lock();
        if count.shortage.is_starting(now) || count.is_logged == is_withdrawn {
            return;
        }
        count.is_logged = is_withdrawn;
        match reason {
            Some(reason) => {
                tracing::error!("{}", withdrawn_message(reason, &[], withdrawal.has_fixed_members));
            }
            None => tracing::info!("this node is no longer withdrawn"),
        }
    }

    /// Tells the shards how many peers this node needs. Returns why it has too few, if it has.
    // Rule withdraw-when-outnumbered (G14).
    fn review_shortage(
        &self,
        cluster: &mut ClusterState,
        own: Incarnation,
        now: Time,
    ) -> Option<UnavailableReason> {
        let withdrawal = &self.withdrawal;
        if !withdrawal.needs_majority && !withdrawal.has_clients_without_tokens() {
            return None;
        }
        let mut count = withdrawal.count.lock();
        let reached = cluster.reached_members(own);
        let members = cluster.view.members.len();
        let against = if withdrawal.needs_majority {
            Against::RestOf(members.max(count.census.size))
        } else if withdrawal.is_enabled {
            Against::Silent(cluster.count_silent(&reached, &count.census, now))
        } else {
            Against::Nobody
        };
        if reached.len() < members {
            // In a large cluster, distant members send no heartbeats, so probe them.
            let all = cluster.view.members.iter().filter_map(|it| it.incarnation).collect();
            cluster.liveness.ask(&all, now);
        }
        let headcount = Headcount { reached: reached.len(), against };
        let needed_peers = headcount.needed_peers();
        if withdrawal.has_clients_without_tokens()
            && count.needed_peers.replace(needed_peers) != Some(needed_peers)
        {
            self.call_all(|node, now| node.handle_needed_peers(needed_peers, now));
        }
        count.shortage.handle_tick(headcount, now)
    }

    /// True if visitors have proved that a higher side serves.
    // Rule withdraw-on-proof (G13).
    fn review_proofs(&self, cluster: &ClusterState, own: Incarnation, now: Time) -> bool {
        let withdrawal = &self.withdrawal;
        // With `"refuse"`, a minority needs no proof.
        if !withdrawal.is_enabled || withdrawal.needs_majority {
            return false;
        }
        let expected = withdrawal.count.lock().census.expected;
        let reach = Reach {
            processes: cluster.reached_members(own),
            expected: expected.max(cluster.view.members.len()),
        };
        let has_dissent = self.is_disputed(shared::WITHDRAW_WHEN_SPLIT);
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
    }
}
