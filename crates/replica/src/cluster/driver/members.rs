//! Connections and views: the members, the process behind each member, and the consequences for the
//! shards.

use std::collections::BTreeSet;

use membership_machine::MembershipMessage;
use protocol::wire::{Frame, Hello};
use protocol::{Node, View};
use session::{Incarnation, Time};
use transport::NodeName;

use super::{Driver, MembershipEvent};
use crate::cluster::peers::{
    ClusterState, ConnectedProcess, Mismatch, member_incarnation, member_name, name_in_use,
};
use crate::config::{Config, describe_cluster};
use crate::limits::SHARDS;

impl Driver {
    /// A peer has connected, and its handshake was accepted.
    pub(crate) fn handle_up(&self, peer: &NodeName, hello: &Hello) {
        let announced = hello.incarnation;
        self.with_cluster(|cluster, now| {
            let name = member_name(peer);
            self.call_all(|node, _| node.handle_wire_version(&name, hello.version));
            let incarnation = if self.peers.is_fixed() {
                if cluster.view.started(&name, announced) {
                    let view = &cluster.view;
                    self.tell_view(view, now);
                    self.call_all(|node, now| node.handle_view(view.clone(), now));
                }
                Some(announced)
            } else {
                member_incarnation(&cluster.view, &name, announced)
            };
            self.peers.set_incarnation(peer, incarnation);
            if let Some(incarnation) = incarnation {
                self.standing().handle_up(&name, incarnation, now);
            }
            self.profiles.lock().forget(&name);
            self.fencing().handle_up(name.clone(), hello.has_lists());
            cluster.connections.insert(name, ConnectedProcess { announced, incarnation });
            // Under the lock, so that the profile and the list precede the first status and heartbeat.
            self.send_profiles(cluster);
            self.review_standing(&cluster.view, now);
        });
        self.notify_membership(MembershipEvent::Connected(peer.clone()));
    }

    /// The connection with a peer has ended.
    pub(crate) fn handle_down(&self, peer: &NodeName) {
        self.with_cluster(|cluster, now| {
            let name = member_name(peer);
            cluster.connections.remove(&name);
            self.fencing().handle_down(&name);
            self.profiles.lock().forget(&name);
            self.standing().handle_down(&name, now);
            self.review_standing(&cluster.view, now);
        });
        self.notify_membership(MembershipEvent::Disconnected(peer.clone()));
    }

    /// Adopts a newer view. It may remove this process, or give it a new incarnation.
    pub(crate) fn handle_view(&self, view: &View) {
        self.with_cluster(|cluster, now| {
            if !view.supersedes(&cluster.view) {
                return;
            }
            let before = self.peers.own_incarnation(&cluster.view);
            let after = self.peers.own_incarnation(view);
            if let (Some(incarnation), None) = (before, after) {
                log_departure(incarnation, &cluster.view, view);
            }
            cluster.adopt(view);
            tracing::debug!(
                view.generation,
                view.epoch,
                members = view.members.len(),
                layouts = ?Vec::from_iter(view.layouts.iter().map(|layout| layout.epoch)),
                "adopting a view"
            );
            self.tell_view(view, now);
            if before != after {
                self.service.send_modify(|service| service.is_member = false);
                self.call_all(Node::handle_removal);
            }
            match after {
                Some(incarnation) if before != after => {
                    tracing::info!("this node is a member of {}", describe_cluster(view));
                    tracing::debug!(view.epoch, incarnation = incarnation.0, "joined");
                    cluster.forget_incarnations();
                    self.join(incarnation, view);
                }
                Some(_) => self.call_all(|node, now| node.handle_view(view.clone(), now)),
                None => {}
            }
            self.match_connections(cluster, now);
            self.review_standing(&cluster.view, now);
        });
        self.log_catch_up();
        self.update_synced();
    }

    /// Tells the shards that this process is the member `incarnation`, and lets requests in.
    // Rule return-with-data (V11).
    pub(super) fn join(&self, incarnation: Incarnation, view: &View) {
        let clock = self.standing().liveness.clock();
        self.synced_in.lock().clear();
        self.call_all(|node, now| {
            node.handle_join(incarnation, self.options.jitter_seed, view.clone(), now);
            node.handle_clock(clock);
        });
        self.service.send_modify(|service| {
            service.is_member = true;
            service.has_served |= !self.holds_requests();
        });
    }

    /// True if this process is not a member and holds sessions or ends that the others may lack.
    pub(crate) fn has_data_to_return(&self) -> bool {
        !self.is_member() && self.shards.iter().any(|it| !it.lock().node.store().is_vacant())
    }

    /// True if this process is not a member and holds sessions, not only their ends.
    pub(crate) fn has_sessions_to_return(&self) -> bool {
        !self.is_member() && self.shards.iter().any(|it| it.lock().node.store().sessions() > 0)
    }

    /// Matches the connected processes with the members of the current view.
    fn match_connections(&self, cluster: &mut ClusterState, now: Time) {
        for (name, connection) in &cluster.connections {
            if cluster.is_replaced(name, connection.announced)
                && let Ok(peer) = name.0.parse()
            {
                self.endpoint.displace(&peer, &Mismatch::Superseded.to_string());
            }
        }
        let ClusterState { view, connections, .. } = cluster;
        for (name, connection) in connections {
            let incarnation = member_incarnation(view, name, connection.announced);
            if incarnation == connection.incarnation {
                continue;
            }
            connection.incarnation = incarnation;
            if let Ok(peer) = name.0.parse() {
                self.peers.set_incarnation(&peer, incarnation);
            }
            match incarnation {
                Some(incarnation) => self.standing().handle_up(name, incarnation, now),
                None => self.standing().handle_down(name, now),
            }
        }
    }

    /// Probes the suspected processes that exchange no heartbeats with this one.
    // Rule remove-confirmed-failures (D5).
    pub(crate) fn probe(&self, reported_suspects: &BTreeSet<Incarnation>) {
        if !reported_suspects.is_empty() {
            self.with_cluster(|_, now| self.standing().liveness.ask(reported_suspects, now));
            self.idle_period.end();
        }
    }

    /// Why this process must not be ready: it would serve beside a cluster that refuses it.
    // Rule no-second-cluster (G11).
    pub(crate) fn exclusion(&self, config: &Config) -> Option<String> {
        let peers = self.endpoint.status();
        if let Some(reason) = name_in_use(&peers) {
            return Some(format!("{reason}; {}", config.same_name_remedy()));
        }
        // With seeds, the membership machine founds no cluster in this case.
        if !self.peers.is_fixed() {
            return None;
        }
        let refusing = peers.iter().find(|peer| peer.was_refused)?;
        let has_met_member =
            peers.iter().any(|peer| self.peers.incarnation_of(&peer.name).is_some());
        let (sessions, _) = self.count_entries();
        if has_met_member || sessions > 0 {
            return None;
        }
        Some(format!(
            "no member has accepted this node, and {} runs with other settings: give all nodes the \
             same cluster.members, [replication], and secret or authority. To change these, stop \
             all old nodes",
            refusing.name
        ))
    }

    /// The other members that do not answer.
    pub(crate) fn unreachable_members(&self) -> BTreeSet<Incarnation> {
        self.standing().unreachable()
    }

    /// The incarnation of this process, if it is a member.
    pub(crate) fn own_incarnation(&self) -> Option<Incarnation> {
        self.peers.own_incarnation(&self.peers.cluster().view)
    }

    /// True once no other member needs a session from this process.
    pub(crate) fn has_handed_over(&self) -> bool {
        !self.any_shard(|node| !node.handoff_progress().is_complete())
    }

    /// True if a request may still need an answer of that member.
    pub(crate) fn depends_on(&self, member: Incarnation) -> bool {
        self.any_shard(|node| node.depends_on(member))
    }

    /// True if no request waits, and the other members have all writes of this process.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_member() && !self.any_shard(|node| !node.is_idle())
    }

    /// Names the members whose data some shard still lacks, whenever they change.
    pub(super) fn log_catch_up(&self) {
        if !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        let mut sources = BTreeSet::new();
        self.for_each_shard(|node| sources.extend(node.sync_sources().cloned()));
        let mut logged = self.logged_sources.lock();
        if sources != *logged && !sources.is_empty() {
            let members = Vec::from_iter(sources.iter().map(|name| &name.0));
            tracing::debug!(?members, "catching up: comparing sessions with these members");
        }
        *logged = sources;
    }

    /// One more shard has caught up with the layout of `epoch`.
    pub(super) fn count_synced_shard(&self, epoch: u64) {
        let mut synced_in = self.synced_in.lock();
        let shards = synced_in.entry(epoch).or_default();
        *shards += 1;
        if *shards == SHARDS {
            tracing::debug!(layout = epoch, "catching up: all shards have caught up");
        }
    }

    /// The epochs of current layouts with which all shards have caught up.
    pub(crate) fn synced_epochs(&self) -> Vec<u64> {
        let cluster = self.peers.cluster();
        let mut synced_in = self.synced_in.lock();
        synced_in.retain(|epoch, _| cluster.view.layouts.iter().any(|l| l.epoch == *epoch));
        synced_in.iter().filter(|(_, shards)| **shards >= SHARDS).map(|(epoch, _)| *epoch).collect()
    }

    /// Sends an event to the membership task. Drops it if the queue is full: peers repeat their
    /// messages, and the next tick notices everything else.
    pub(super) fn notify_membership(&self, event: MembershipEvent) {
        if let Some(membership_events) = &self.membership_events
            && membership_events.try_send(event).is_err()
        {
            self.meters.messages_dropped.count();
        }
    }

    /// Passes a message to the membership task, unless too many of that peer are waiting.
    pub(super) fn queue_membership_message(&self, peer: &NodeName, message: Vec<u8>) {
        match self.queued_messages.acquire(peer, message.len()) {
            Some(permit) => {
                self.notify_membership(MembershipEvent::Message(peer.clone(), message, permit));
            }
            None => self.meters.messages_dropped.count(),
        }
    }

    /// Returns false if the message was dropped.
    pub(crate) fn send_message(&self, peer: &NodeName, message: &MembershipMessage) -> bool {
        let message = membership::encode_message(message);
        self.send(peer, transport::Lane::Control, &Frame::MembershipMessage(message))
    }

    pub(super) fn update_synced(&self) {
        // Under the lock of the channel: another task may do the same, and must not overwrite a
        // newer result with an older one.
        self.synced.send_if_modified(|known| {
            // A removal may overtake this check, so each shard is asked whether it is a member.
            let is_synced = |node: &Node| node.is_member() && node.is_synced();
            let synced = self.is_member()
                && !self.holds_requests()
                && self.shards.iter().all(|shard| is_synced(&shard.lock().node));
            std::mem::replace(known, synced) != synced
        });
    }
}

/// The process `incarnation` is a member of `earlier`, but not of `view`.
fn log_departure(incarnation: Incarnation, earlier: &View, view: &View) {
    if earlier.is_leaving(incarnation) {
        tracing::info!("this node has left the cluster");
    } else if earlier.generation != view.generation {
        tracing::info!(
            "the cluster was merged or recovered; this node will rejoin with its sessions"
        );
    } else {
        tracing::warn!("this node was removed; it will rejoin with its sessions");
    }
}
