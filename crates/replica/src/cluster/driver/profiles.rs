//! Exchanges profiles with the peers, and gives the shards the limit per user that follows from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use membership_machine::ROLLOUT_GRACE;
use protocol::wire::Frame;
use protocol::{AppliedLimit, MemberName, MemoryUse, NodeProfile, Options};
use tokio::sync::watch;
use transport::NodeName;

use super::Driver;
use crate::cluster::peers::{ClusterState, member_name};
use crate::config::shared::remove_visitor_settings;
use crate::config::{Config, Program};

/// The time between two calls of [`Driver::publish_profile`].
pub(crate) const PROFILE_INTERVAL: Duration = Duration::from_secs(1);

/// Peers hear of the used memory once it has changed by this part, and by this many bytes. So a
/// steady load causes no messages.
const MEMORY_STEP_DIVISOR: u64 = 32;
const MEMORY_STEP_BYTES_MIN: u64 = 64 << 10;

/// Lock it after [`ClusterState`], and never together with a shard.
pub(super) struct Profiles {
    own: NodeProfile,
    /// The connected nodes that have sent a profile.
    peers: BTreeMap<MemberName, Arc<NodeProfile>>,
    /// The connected nodes that have the present value of `own`.
    informed: BTreeSet<MemberName>,
    /// True while removed members may run elsewhere, with other settings.
    lacks_members: bool,
    /// When the link with a peer that had sent a profile last ended.
    last_departure: Option<Instant>,
    /// Follows `own.knows_application`. Only a [`Program::PlainNode`] has it.
    is_example_closed: Option<watch::Sender<bool>>,
}

impl Profiles {
    pub(super) fn new(options: &Options, config: &Config) -> Self {
        let bytes_max = options.bytes_max.saturating_mul(options.shards.into()) as u64;
        let own = NodeProfile {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            memory: MemoryUse { bytes: 0, bytes_max },
            settings: config.shared_settings(),
            configured_limit: options.user_limit,
            applied_limit: AppliedLimit { limit: options.user_limit, is_agreed: false },
            knows_application: config.program() == Program::Application,
        };
        let is_plain = config.program() == Program::PlainNode;
        Self {
            own,
            peers: BTreeMap::new(),
            informed: BTreeSet::new(),
            lacks_members: false,
            last_departure: None,
            is_example_closed: is_plain.then(|| watch::Sender::new(false)),
        }
    }

    pub(super) const fn applied_limit(&self) -> AppliedLimit {
        self.own.applied_limit
    }

    pub(super) fn forget(&mut self, peer: &MemberName) {
        if self.peers.remove(peer).is_some() {
            self.last_departure = Some(Instant::now());
        }
        self.informed.remove(peer);
    }

    /// This lasts as long as the process, and spreads to its peers: the sessions of an application
    /// outlive its nodes.
    fn note_application(&mut self, peer: &NodeName, address: Option<&str>) {
        if self.own.knows_application {
            return;
        }
        self.own.knows_application = true;
        self.informed.clear();
        if let Some(is_closed) = &self.is_example_closed {
            is_closed.send_replace(true);
            remove_visitor_settings(&mut self.own.settings);
            tracing::info!(
                address,
                "{peer} reports an application in this cluster, so the pages and endpoints without \
                 a password now answer 403; app.contract = true would keep them open"
            );
        }
    }

    /// True while the only other node may be restarting, with the settings that it had.
    fn is_briefly_alone(&self) -> bool {
        self.peers.is_empty() && self.last_departure.is_some_and(|at| at.elapsed() < ROLLOUT_GRACE)
    }
}

impl Driver {
    /// The profiles of this node and of the connected members.
    pub(crate) fn member_profiles(&self) -> BTreeMap<MemberName, Arc<NodeProfile>> {
        let bytes = self.used_bytes();
        let cluster = self.peers.cluster();
        let profiles = self.profiles.lock();
        let mut members = profiles.peers.clone();
        members.retain(|name, _| is_connected_member(&cluster, name));
        let mut own = profiles.own.clone();
        own.memory.bytes = bytes;
        members.insert(self.peers.own_name(), Arc::new(own));
        members
    }

    /// True if a connected node has another value for this shared setting.
    pub(crate) fn is_disputed(&self, key: &str) -> bool {
        let profiles = self.profiles.lock();
        let own = profiles.own.settings.get(key);
        profiles.peers.values().any(|peer| peer.settings.get(key) != own)
    }

    pub(crate) fn note_lack_of_members(&self, lacks_members: bool) {
        self.profiles.lock().lacks_members = lacks_members;
    }

    /// Completes once this is a [`Program::PlainNode`] that has heard of an application. A peer
    /// sends its profile first, so a starting node hears of it before it becomes a member.
    pub(crate) async fn example_closed(&self) {
        let sender = self.profiles.lock().is_example_closed.clone();
        let Some(sender) = sender else { return std::future::pending().await };
        // This fails only without a sender.
        let _ = sender.subscribe().wait_for(|is_closed| *is_closed).await;
    }

    pub(super) fn handle_profile(&self, peer: &NodeName, profile: NodeProfile) {
        if profile.knows_application {
            let address = self.endpoint.address_of(peer);
            self.profiles.lock().note_application(peer, address.as_deref());
        }
        self.profiles.lock().peers.insert(member_name(peer), Arc::new(profile));
        self.review_user_limit();
        self.review_own_size();
    }

    /// Brings the profile of this node up to date, and sends it to the peers that lack it.
    pub(crate) fn publish_profile(&self) {
        self.review_user_limit();
        self.review_own_size();
        self.send_profiles(&self.peers.cluster());
    }

    pub(super) fn send_profiles(&self, cluster: &ClusterState) {
        let bytes = self.used_bytes();
        let Profiles { own, informed, .. } = &mut *self.profiles.lock();
        let step = (own.memory.bytes / MEMORY_STEP_DIVISOR).max(MEMORY_STEP_BYTES_MIN);
        if own.memory.bytes.abs_diff(bytes) >= step {
            own.memory.bytes = bytes;
            informed.clear();
        }
        for name in cluster.connections.keys() {
            if !informed.contains(name) && self.send_profile(name, own) {
                informed.insert(name.clone());
            }
        }
    }

    /// Returns false if the profile must be sent again.
    fn send_profile(&self, peer: &MemberName, profile: &NodeProfile) -> bool {
        let Ok(peer) = peer.0.parse() else { return true };
        let bytes = Frame::Profile(Box::new(profile.clone())).encode();
        self.endpoint.try_send(&peer, transport::Lane::Control, &bytes).is_ok()
    }

    // Rule limit-needs-agreement (D15).
    fn review_user_limit(&self) {
        self.with_cluster(|cluster, _| {
            let is_settled = self.is_member() && !self.may_restore_sessions();
            let own_name = self.peers.own_name();
            let mut profiles = self.profiles.lock();
            let members = cluster.view.members.iter().map(|member| &member.name);
            let mut nodes = members.chain(cluster.connections.keys());
            let has_heard_all = is_settled
                && !profiles.lacks_members
                && !profiles.is_briefly_alone()
                && nodes.all(|name| *name == own_name || profiles.peers.contains_key(name));
            let peers: Vec<&NodeProfile> = profiles.peers.values().map(Arc::as_ref).collect();
            let applied = profiles.own.next_limit(&peers, has_heard_all);
            if applied == profiles.own.applied_limit {
                return;
            }
            profiles.own.applied_limit = applied;
            profiles.informed.clear();
            drop(profiles);
            self.call_all(|node, now| node.handle_user_limit(applied, now));
        });
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.lock().node.store().bytes() as u64).sum()
    }

    /// The memory of this process now. Its profile lags behind.
    pub(crate) fn own_memory(&self) -> MemoryUse {
        let bytes = self.used_bytes();
        MemoryUse { bytes, ..self.profiles.lock().own.memory }
    }

    /// The sessions and the tombstones of this process, whether it is a member or not.
    pub(crate) fn count_entries(&self) -> (usize, usize) {
        let mut sessions = 0;
        let mut tombstones = 0;
        for shard in &self.shards {
            let shard = shard.lock();
            sessions += shard.node.store().sessions();
            tombstones += shard.node.store().tombstones();
        }
        (sessions, tombstones)
    }

    /// What this node, or a connected one, has last said about its memory.
    pub(crate) fn memory_of(&self, node: &MemberName) -> Option<MemoryUse> {
        let profiles = self.profiles.lock();
        if *node == self.options.name {
            return Some(profiles.own.memory);
        }
        profiles.peers.get(node).map(|profile| profile.memory)
    }
}

fn is_connected_member(cluster: &ClusterState, name: &MemberName) -> bool {
    cluster.connections.get(name).is_some_and(|connection| connection.incarnation.is_some())
}
