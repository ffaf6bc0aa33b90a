//! Tells the [`Fencing`] of this node whom it reaches and who visits it, and carries out what that
//! decides.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use protocol::wire::Frame;
use protocol::{
    Census, Contacts, Fencing, FencingPolicy, ListReport, ListState, MemberName, PeerNeed,
    TICK_GAP_MS_MAX, UnavailableReason,
};
use session::{SessionKey, Side, Time, VersionToken};
use tokio::sync::watch;
use transport::NodeName;

use super::Driver;
use crate::cluster::peers::{ClusterState, PeerDirectory, member_name};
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
        ", or at most two minutes after their last sign (cluster.withdraw_when_split)"
    } else if needs_majority {
        " or their replacements (cluster.without_majority = \"refuse\")"
    } else if has_fixed_members {
        " (cluster.withdraw_when_split)"
    } else {
        ", or 10 s after the seeds have dropped them (cluster.withdraw_when_split)"
    };
    format!(
        "{reason}{missing}: open the UDP port between the nodes, or correct {addresses}. This node \
         returns when it reaches the others{returns}. If they are dead, {if_dead}"
    )
}

/// What decides on a withdrawal, and copies of its state that a request reads without a lock.
pub(super) struct SharedFencing {
    /// Lock it last.
    machine: Mutex<Fencing>,
    /// Locked after [`ClusterState`], and before the shards.
    told: Mutex<Told>,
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

/// What the shards and the log were last told.
#[derive(Default)]
struct Told {
    peer_need: Option<PeerNeed>,
    /// True from the log line about a withdrawal until the line about its end.
    is_logged: bool,
}

impl SharedFencing {
    pub(super) fn new(config: &Config, peers: &PeerDirectory, logged: Option<ListState>) -> Self {
        let cluster = config.cluster();
        let policy = match cluster.without_majority {
            WithoutMajority::Refuse => FencingPolicy::Refuse,
            _ if cluster.withdraw_when_split => FencingPolicy::Withdraw,
            _ => FencingPolicy::Serve,
        };
        let machine = Fencing::new(peers.own_name(), policy, &peers.cluster().view, logged);
        Self {
            machine: Mutex::new(machine),
            told: Mutex::default(),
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
    pub(crate) fn fencing(&self) -> MutexGuard<'_, Fencing> {
        self.fencing.machine.lock()
    }

    /// The list of the members that count, whenever it changes.
    pub(crate) fn member_lists(&self) -> watch::Receiver<Option<ListState>> {
        self.fencing.list.subscribe()
    }

    /// Why this node has withdrawn, if it has.
    pub(crate) fn withdrawal_reason(&self) -> Option<UnavailableReason> {
        if !self.fencing.is_withdrawn.load(Ordering::Relaxed) {
            return None;
        }
        *self.fencing.reason.lock()
    }

    /// From now on, this node has clients whose requests do not say what they have seen.
    pub(crate) fn serve_without_tokens(&self) {
        self.change_fencing(Fencing::handle_clients_without_tokens);
    }

    /// What the version token of a session must say about this node.
    pub(crate) fn side_for_tokens(&self, cluster_time: Time) -> Option<Side> {
        if cluster_time.0 <= self.fencing.plain_tokens_until.load(Ordering::Relaxed) {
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
            let own = self.peers.own_incarnation(&cluster.view);
            let reached = cluster.reached_members(own);
            let contacts = Contacts { view: &cluster.view, own, reached: &reached };
            self.fencing().handle_others_gone(contacts, now);
            self.review_fencing(cluster, now);
        });
    }

    /// An operator says that this node is gone.
    pub(crate) fn note_gone(&self, node: MemberName) {
        self.change_fencing(|fencing| fencing.handle_ended(node, Time(u64::MAX)));
    }

    /// True if the session of this token, which no reachable node has, may live on another side.
    pub(super) fn may_live_on_other_side(&self, token: &VersionToken) -> bool {
        if !self.fencing.has_side() {
            return false;
        }
        let now = self.clock.now();
        token.may_expire >= now && self.fencing().proofs.may_lack_sessions(now)
    }

    /// A client has sent a valid version token for the session `key`, which `signer` has signed.
    pub(crate) fn note_visitor(&self, key: SessionKey, token: &VersionToken, signer: Option<Side>) {
        // A node that has just resumed or joined does not know yet whom it reaches.
        if self.fencing.has_side() && self.pause_reason().is_none() && *self.synced.borrow() {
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
            self.review_fencing(cluster, now);
        });
    }

    /// Withdraws this node, or lets it return. Tells the shards whom they need, and the peers the list.
    pub(super) fn review_fencing(&self, cluster: &mut ClusterState, now: Time) {
        let own = self.peers.own_incarnation(&cluster.view);
        let reached = cluster.reached_members(own);
        let has_dissent = self.is_disputed(shared::WITHDRAW_WHEN_SPLIT);
        let mut told = self.fencing.told.lock();
        let mut machine = self.fencing();
        if has_dissent && own.is_some() {
            machine.proofs.handle_dissent(now);
        }
        machine.review(Contacts { view: &cluster.view, own, reached: &reached }, now);
        machine.send_reports(|peer, report| self.send_list_report(peer, report));
        self.publish_fencing(&machine, now);
        if own.is_none() {
            return;
        }
        if machine.counts_members() && reached.len() < cluster.view.members.len() {
            // In a large cluster, distant members send no heartbeats, so probe them.
            let all = cluster.view.members.iter().filter_map(|it| it.incarnation).collect();
            cluster.liveness.ask(&all, now);
        }
        let reason = machine.reason();
        let is_starting = machine.is_starting(now);
        let new_need =
            machine.peer_need().filter(|it| told.peer_need.as_ref() != Some(it)).cloned();
        drop(machine);

        if let Some(need) = new_need {
            self.call_all(|node, now| node.handle_peer_need(need.clone(), now));
            told.peer_need = Some(need);
        }
        let is_withdrawn = reason.is_some();
        if self.withdrawal_reason().is_some() != is_withdrawn {
            // The shards come first, so that no write passes while one of them serves old copies.
            self.call_all(|node, now| node.handle_minority(is_withdrawn, now));
        }
        *self.fencing.reason.lock() = reason;
        self.fencing.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);

        if is_starting || told.is_logged == is_withdrawn {
            return;
        }
        told.is_logged = is_withdrawn;
        match reason {
            Some(reason) => {
                tracing::error!("{}", withdrawn_message(reason, &[], self.peers.is_fixed()));
            }
            None => tracing::info!("this node is no longer withdrawn"),
        }
    }

    /// Copies what requests and the file of the list need.
    fn publish_fencing(&self, machine: &Fencing, now: Time) {
        let state = &machine.report().state;
        if *self.fencing.list.borrow() != *state {
            tracing::trace!("the members that count: {state:?}");
            self.fencing.list.send_replace(state.clone());
        }
        self.fencing.has_side.store(machine.proofs.side(now).is_some(), Ordering::Relaxed);
        let plain_until = match machine.side_for_tokens(now) {
            Some(_) => Time::default(),
            None => self.clock.cluster_time().plus(TICK_GAP_MS_MAX),
        };
        self.fencing.plain_tokens_until.store(plain_until.0, Ordering::Relaxed);
    }

    /// Returns false if the report must be sent again.
    fn send_list_report(&self, peer: &MemberName, report: &ListReport) -> bool {
        let Ok(peer) = peer.0.parse() else { return true };
        let bytes = Frame::ListReport(Box::new(report.clone())).encode();
        self.endpoint.try_send(&peer, transport::Lane::Control, &bytes).is_ok()
    }
}
