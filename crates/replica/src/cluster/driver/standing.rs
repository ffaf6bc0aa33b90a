//! Tells the [`Standing`] of this process whom it reaches and who visits it, and carries out what that
//! decides.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use protocol::limits::{NEIGHBOURS_PER_SIDE, PAUSE_MS};
use protocol::wire::Frame;
use protocol::{
    Census, Fencing, FencingPolicy, ListReport, ListState, LivenessEvent, MemberName, Standing,
    StandingEvent, TrustChange, UnavailableReason, View, neighbours,
};
use session::{SessionKey, Side, Time, VersionToken};
use tokio::sync::watch;
use transport::NodeName;

use super::{Driver, MembershipEvent};
use crate::cluster::peers::{PeerDirectory, member_name};
use crate::config::{Config, WithoutMajority, shared};

/// Why a node has withdrawn, and what to do. Fixed members have no seeds.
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
    let addresses = if has_fixed_members { "cluster.members" } else { "cluster.seeds" };
    let needs_majority = matches!(reason, UnavailableReason::NoMajority { .. });
    let if_dead = if has_fixed_members && needs_majority {
        "start them again"
    } else {
        "run `replica-node members recover --yes` on it"
    };
    let returns = if reason == UnavailableReason::Withdrawn {
        ", or at most two minutes after the last cookie from them (cluster.withdraw_when_split)"
    } else if needs_majority {
        " or their replacements (cluster.without_majority = \"refuse\")"
    } else if has_fixed_members {
        " (cluster.withdraw_when_split)"
    } else {
        ", or 10 s after the seeds no longer list them (cluster.withdraw_when_split)"
    };
    format!(
        "{reason}{missing}: open the UDP port between the nodes, or correct {addresses}. This node \
         serves again when it reaches the others{returns}. If they are dead, {if_dead}"
    )
}

/// What decides whether this process serves, and copies of its state that a request reads without a
/// lock.
pub(super) struct SharedStanding {
    /// Lock it last. Its events are taken under the lock of the cluster state.
    machine: Mutex<Standing>,
    /// True from the log line about a withdrawal until the line about its end.
    is_withdrawal_logged: AtomicBool,
    /// For the file of the list.
    list: watch::Sender<Option<ListState>>,
    /// False while the machine has no side, and so takes no interest in requests.
    has_side: AtomicBool,
    /// Until this cluster time, in milliseconds, the machine puts no side into tokens.
    plain_tokens_until: AtomicU64,
    /// Lock it last.
    reason: Mutex<Option<UnavailableReason>>,
    /// True while there is a `reason`.
    is_withdrawn: AtomicBool,
}

impl SharedStanding {
    pub(super) fn new(config: &Config, peers: &PeerDirectory, logged: Option<ListState>) -> Self {
        let cluster = config.cluster();
        let policy = match cluster.without_majority {
            WithoutMajority::Refuse => FencingPolicy::Refuse,
            _ if cluster.withdraw_when_split => FencingPolicy::Withdraw,
            _ => FencingPolicy::Serve,
        };
        let fencing = Fencing::new(peers.own_name(), policy, &peers.cluster().view, logged);
        Self {
            machine: Mutex::new(Standing::new(peers.hello().incarnation, fencing)),
            is_withdrawal_logged: AtomicBool::new(false),
            list: watch::Sender::default(),
            has_side: AtomicBool::new(false),
            plain_tokens_until: AtomicU64::new(u64::MAX),
            reason: Mutex::default(),
            is_withdrawn: AtomicBool::new(false),
        }
    }

    fn has_side(&self) -> bool {
        self.has_side.load(Ordering::Relaxed)
    }
}

impl Driver {
    /// Take no other lock while you hold this one.
    pub(crate) fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.machine.lock()
    }

    /// A part of the [`standing`](Self::standing), under the same lock.
    pub(crate) fn fencing(&self) -> MappedMutexGuard<'_, Fencing> {
        MutexGuard::map(self.standing(), |standing| &mut standing.fencing)
    }

    /// The list of the members that count, whenever it changes.
    pub(crate) fn member_lists(&self) -> watch::Receiver<Option<ListState>> {
        self.standing.list.subscribe()
    }

    /// Why this node has withdrawn, if it has.
    pub(crate) fn withdrawal_reason(&self) -> Option<UnavailableReason> {
        if !self.standing.is_withdrawn.load(Ordering::Relaxed) {
            return None;
        }
        *self.standing.reason.lock()
    }

    /// From now on, this node has clients whose requests do not say what they have seen.
    pub(crate) fn serve_without_tokens(&self) {
        self.change_fencing(Fencing::handle_clients_without_tokens);
    }

    /// What the version token of a session must say about this node.
    pub(crate) fn side_for_tokens(&self, cluster_time: Time) -> Option<Side> {
        if cluster_time.0 <= self.standing.plain_tokens_until.load(Ordering::Relaxed) {
            return None;
        }
        self.fencing().side_for_tokens(self.clock.now())
    }

    /// This process has begun to drain.
    pub(crate) fn note_stop(&self) {
        self.fencing().proofs.handle_stop();
        self.idle_period.end();
    }

    /// An operator says that all members out of reach are gone.
    pub(crate) fn note_others_gone(&self) {
        self.with_cluster(|cluster, now| {
            self.standing().handle_others_gone(now);
            self.review_standing(&cluster.view, now);
        });
    }

    /// An operator says that this node is gone.
    pub(crate) fn note_gone(&self, node: MemberName) {
        self.change_fencing(|fencing| fencing.handle_ended(node, Time(u64::MAX)));
    }

    /// True if the session of this token, which no reachable node has, may live on another side.
    pub(super) fn may_live_on_other_side(&self, token: &VersionToken) -> bool {
        if !self.standing.has_side() {
            return false;
        }
        let now = self.clock.now();
        token.may_expire >= now && self.fencing().proofs.may_lack_sessions(now)
    }

    /// A client has sent a valid version token for the session `key`, which `signer` has signed.
    pub(crate) fn note_visitor(&self, key: SessionKey, token: &VersionToken, signer: Option<Side>) {
        // A node that has just resumed or joined does not know yet whom it reaches.
        if self.standing.has_side() && self.pause_reason().is_none() && *self.synced.borrow() {
            self.fencing().proofs.handle_visitor(key, &token.version, signer, self.clock.now());
        }
    }

    pub(crate) fn handle_census(&self, census: Census) {
        if self.fencing().handle_census(census) {
            self.change_fencing(|_| {});
        }
    }

    pub(super) fn handle_list_report(&self, peer: &NodeName, report: ListReport) {
        let now = self.clock.now();
        self.change_fencing(|fencing| fencing.handle_report(&member_name(peer), report, now));
    }

    pub(super) fn change_fencing(&self, change: impl FnOnce(&mut Fencing)) {
        self.with_cluster(|cluster, now| {
            change(&mut self.fencing());
            self.review_standing(&cluster.view, now);
        });
    }

    /// Call it before the shards get the view, so that they doubt in time.
    pub(super) fn tell_view(&self, view: &View, now: Time) {
        let near = neighbours(view, &self.peers.own_name(), NEIGHBOURS_PER_SIDE);
        let mut standing = self.standing();
        standing.handle_view(view, self.peers.own_incarnation(view), now);
        standing.liveness.handle_neighbours(near, now);
        drop(standing);
        self.carry_out_standing(view);
    }

    /// Withdraws this node, or lets it return. Tells the shards whom they need, and the peers the list.
    /// The caller has locked the cluster state.
    pub(super) fn review_standing(&self, view: &View, now: Time) {
        let is_member = self.peers.own_incarnation(view).is_some();
        let has_dissent = self.is_disputed(shared::WITHDRAW_WHEN_SPLIT);
        let mut standing = self.standing();
        if has_dissent && is_member {
            standing.fencing.proofs.handle_dissent(now);
        }
        standing.review(now);
        standing.fencing.send_reports(|peer, report| self.send_list_report(peer, report));
        self.publish_fencing(&standing.fencing, now);
        let reason = standing.fencing.reason();
        let is_starting = standing.fencing.is_starting(now);
        drop(standing);
        // The shards come first, so that no write passes while one of them serves old copies.
        self.carry_out_standing(view);
        let is_withdrawn = reason.is_some();
        *self.standing.reason.lock() = reason;
        self.standing.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);

        let is_logged = &self.standing.is_withdrawal_logged;
        if is_starting || is_logged.swap(is_withdrawn, Ordering::Relaxed) == is_withdrawn {
            return;
        }
        match reason {
            Some(reason) => {
                tracing::error!("{}", withdrawn_message(reason, &[], self.peers.is_fixed()));
            }
            None => tracing::info!("this node has resumed serving"),
        }
    }

    /// The caller has locked the cluster state, so all shards see the events in their order.
    pub(super) fn carry_out_standing(&self, view: &View) {
        for event in std::iter::from_fn(|| self.standing().poll_event()) {
            match event {
                StandingEvent::Trust(change) => self.tell_trust(&change),
                StandingEvent::Liveness(event) => self.handle_liveness_event(event, view),
            }
        }
    }

    fn tell_trust(&self, change: &TrustChange) {
        if let TrustChange::Contact(_) = change {
            // `call_all` would end the idle period (rule D18).
            for shard in &self.shards {
                shard.lock().node.handle_trust(change, self.clock.now());
            }
            return;
        }
        if let TrustChange::Resumed(_) = change {
            let pause = Duration::from_millis(PAUSE_MS);
            tracing::warn!("this process was paused for more than {pause:?}");
        }
        self.call_all(|node, now| node.handle_trust(change, now));
    }

    fn handle_liveness_event(&self, event: LivenessEvent, view: &View) {
        match event {
            LivenessEvent::Send(name, beat) => {
                if let Ok(peer) = name.0.parse() {
                    self.send(&peer, transport::Lane::Control, &Frame::Heartbeat(beat));
                }
            }
            LivenessEvent::Reachable(name, incarnation) => {
                tracing::info!(address = self.address_of(&name), "{name} is reachable");
                self.call_all(|node, now| node.handle_reachable(incarnation, true, now));
            }
            LivenessEvent::Suspected(name, incarnation) => {
                if view.members.iter().any(|it| it.name == name && !it.leaving) {
                    tracing::warn!(address = self.address_of(&name), "{name} does not answer");
                }
                self.call_all(|node, now| node.handle_reachable(incarnation, false, now));
                self.notify_membership(MembershipEvent::Changed);
            }
            LivenessEvent::Clock(state) => {
                self.clock.note(state, view.members.len());
                self.call_all(|node, _| node.handle_clock(state));
            }
        }
    }

    /// For a log line about this member.
    fn address_of(&self, name: &MemberName) -> Option<String> {
        self.endpoint.address_of(&name.0.parse().ok()?)
    }

    /// Copies what requests and the file of the list need.
    fn publish_fencing(&self, machine: &Fencing, now: Time) {
        let state = &machine.report().state;
        if *self.standing.list.borrow() != *state {
            tracing::trace!("the quorum's member list: {state:?}");
            self.standing.list.send_replace(state.clone());
        }
        self.standing.has_side.store(machine.proofs.side(now).is_some(), Ordering::Relaxed);
        let plain_until = match machine.side_for_tokens(now) {
            Some(_) => Time::default(),
            None => self.clock.cluster_time().plus(PAUSE_MS),
        };
        self.standing.plain_tokens_until.store(plain_until.0, Ordering::Relaxed);
    }

    /// Returns false if the report must be sent again.
    fn send_list_report(&self, peer: &MemberName, report: &ListReport) -> bool {
        let Ok(peer) = peer.0.parse() else { return true };
        let bytes = Frame::ListReport(Box::new(report.clone())).encode();
        self.endpoint.try_send(&peer, transport::Lane::Control, &bytes).is_ok()
    }
}
