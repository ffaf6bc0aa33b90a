//! After a majority of the voters is lost permanently: an operator founds a new Raft group with the
//! members that are left, and the directories of the old group are moved to it or retired.
//! Decision 018.

use std::collections::BTreeSet;
use std::time::Duration;

use membership::{RaftGroup, RaftSettings, RaftStore};
use protocol::limits::SUSPECT_MS;
use protocol::{Member, View};
use session::Incarnation;
use tokio::time::Instant;

use super::{MembershipTask, TICK};

/// A member that has not answered a probe after this time counts as lost, even if this process is
/// slow and has lengthened its timeouts.
const PROBE_TIMEOUT: Duration = Duration::from_millis(9 * SUSPECT_MS);

impl MembershipTask {
    /// Founds a new Raft group with the members that this node reaches; returns their names.
    pub(super) async fn recover(&mut self) -> Result<Vec<String>, String> {
        let Some(store) = self.raft.store() else {
            return Err("this node has no node.data_dir: recover on a node that has one".to_owned());
        };
        let Some(view) = self.known.view().cloned() else {
            return Err("this node knows of no cluster: recover on a node that does".to_owned());
        };
        self.probe_distant_members(&view).await;
        let unreachable = self.driver.unreachable_members();
        let raft_node = self.local.raft_node();
        let survives = |incarnation: &Incarnation| {
            !unreachable.contains(incarnation)
                || view.name_of(*incarnation) == Some(&raft_node.name)
        };
        let survivors: BTreeSet<Incarnation> =
            view.members.iter().filter_map(|member| member.incarnation).filter(survives).collect();
        let names = survivors.iter().filter_map(|incarnation| view.name_of(*incarnation));
        let names: Vec<String> = names.map(ToString::to_string).collect();
        let slots = RaftSettings::default().slots;
        let recover = move |store: &RaftStore| store.recover(&raft_node, &view, slots, &survivors);
        self.raft.rewrite(store, recover).await?;
        tracing::warn!("founded a new Raft group with {}", names.join(", "));
        Ok(names)
    }

    /// In a large cluster, distant members send this node no heartbeats: only a probe shows whether
    /// they are alive.
    async fn probe_distant_members(&self, view: &View) {
        let is_distant = |member: &&Member| !self.driver.exchanges_heartbeats(&member.name);
        let distant = view.members.iter().filter(is_distant);
        let mut pending: BTreeSet<Incarnation> =
            distant.filter_map(|member| member.incarnation).collect();
        self.driver.probe(&pending);
        let begin = Instant::now();
        while !pending.is_empty() && begin.elapsed() < PROBE_TIMEOUT {
            tokio::time::sleep(TICK).await;
            pending.retain(|incarnation| self.driver.is_probing(*incarnation));
        }
    }

    /// Moves the Raft directory to the group that has replaced its own, or retires it.
    pub(super) async fn advance_generation(&mut self) {
        let (Some(store), Some(own)) = (self.raft.store(), self.raft.group()) else { return };
        let is_later = |group: &RaftGroup| group.generation > own.generation;
        let successor = self.known.group().filter(is_later);
        if let Some(group) = successor.filter(|_| self.driver.is_member()) {
            let entered = self.raft.rewrite(store, move |store| store.enter(group)).await;
            if let Err(error) = entered {
                tracing::error!("cannot move the Raft directory to the new Raft group: {error}");
            }
            return;
        }
        // A follower waits for the new snapshot, which may name it as a survivor. A leader must stop
        // first, because no node accepts that snapshot while it leads.
        let is_outdated = self.raft.status().is_some_and(|status| status.is_outdated);
        if successor.is_some() || is_outdated && self.raft.leads() {
            let why = format!(
                "this node's Raft directory is from generation {}, but the cluster was recovered \
                 without it; move the directory away and restart: the node then joins as a new \
                 voter",
                own.generation
            );
            tracing::error!("{why}");
            self.joining.note_retired_directory(&why);
            self.raft.retire().await;
        }
    }

    /// A warning if a peer reports a recovery that this node has not accepted.
    pub(super) fn unconfirmed_recovery(&self) -> Option<String> {
        let known = self.known.version()?;
        let offers = self.peers.newer_snapshots(Some(known)).into_iter();
        let (name, _) = offers.filter(|(_, it)| it.generation > known.group.generation).min()?;
        Some(format!(
            "{name} reports that the cluster was recovered, but the old voters still answer. If an \
             operator recovered it, stop the old voters and move their Raft directories away. If \
             not, revoke the certificate of {name}: replica-node cert revoke"
        ))
    }
}
