//! How this node joins the cluster, and reports that it has caught up.

use std::collections::BTreeSet;

use protocol::wire::{WIRE_VERSION, versions};
use protocol::{CommandError, MembershipCommand, MemoryUse, View};
use smol_str::SmolStr;

use crate::inputs::{LocalNode, ShardStatus};
use crate::knowledge::{Knowledge, speaks_version_of};
use crate::output::Output;
use crate::proposals::ProposalKind;
use crate::raft::{AccessDenied, ProposeError};

#[derive(Default)]
pub(crate) struct Joining {
    /// Why the voters denied the last request to join.
    denied: Option<AccessDenied>,
    /// Why this node does not ask to join.
    blocker: Option<String>,
    /// Epochs of layouts for which the leader knows that this node has caught up.
    reported: BTreeSet<u64>,
}

impl Joining {
    pub(crate) const fn blocker(&self) -> Option<&String> {
        self.blocker.as_ref()
    }

    pub(crate) const fn denied(&self) -> Option<AccessDenied> {
        self.denied
    }

    /// A new group does not know which members have caught up.
    pub(crate) fn handle_new_group(&mut self) {
        self.reported.clear();
    }

    pub(crate) fn handle_join_result(&mut self, result: &Result<(), ProposeError>) {
        match result {
            Ok(()) => self.denied = None,
            Err(ProposeError::Denied(why)) if self.denied == Some(*why) => {}
            // Normal right after a founding. `/health` and the log say so if it lasts.
            Err(ProposeError::NoLeader) => {}
            // It has joined, and the view is on its way.
            Err(ProposeError::Refused { why: CommandError::NoChange, .. }) => {}
            Err(error) => {
                if let ProposeError::Denied(why) = error {
                    self.denied = Some(*why);
                }
                tracing::warn!("this node could not join yet and will retry: {error}");
            }
        }
    }

    pub(crate) fn handle_synced_result(&mut self, epoch: u64, result: &Result<(), ProposeError>) {
        if needs_no_retry(result) {
            self.reported.insert(epoch);
        }
    }

    /// Proposes the next step towards a member that has caught up.
    pub(crate) fn advance(&mut self, known: &Knowledge, shards: &ShardStatus, output: &mut Output) {
        let Some(view) = known.cluster.view() else { return };
        if let Some(incarnation) = known.retired_incarnation() {
            // Rule no-incarnation-reuse (G6). The process keeps its data and joins with it.
            let remove = MembershipCommand::Remove { incarnation, accept_loss: true };
            output.propose(ProposalKind::Remove(incarnation), remove);
        } else if let Some(incarnation) = known.shard_view.incarnation() {
            self.reported.retain(|epoch| view.layouts.iter().any(|layout| layout.epoch == *epoch));
            for &epoch in shards.synced_epochs.iter().filter(|epoch| !self.reported.contains(epoch))
            {
                let synced = MembershipCommand::Synced { incarnation, epoch };
                output.propose(ProposalKind::Synced(epoch), synced);
            }
        } else if known.listed_incarnation().is_none() && self.may_join(known, view, shards) {
            output.propose(ProposalKind::Join, join(&known.local));
        }
    }

    /// Checks whether this node may join a cluster with that view, and logs a new reason if not.
    /// Peers may report a wrong view, so the process keeps running and joins once it can.
    fn may_join(&mut self, known: &Knowledge, view: &View, shards: &ShardStatus) -> bool {
        let blocker = find_blocker(known, view).or_else(|| lack_of_room(known, view, shards));
        if self.blocker != blocker {
            if let Some(why) = &blocker {
                tracing::error!("this node does not join the cluster: {why}");
            }
            self.blocker = blocker;
        }
        self.blocker.is_none() && has_heard_a_member(known, view)
    }
}

fn find_blocker(known: &Knowledge, view: &View) -> Option<String> {
    // Rule version-overlap (W2).
    if !speaks_version_of(view) {
        return Some(format!(
            "the cluster uses wire version {}, this node {}: run the same release as its members",
            view.protocol,
            versions()
        ));
    }
    if !known.shard_view.has_been_member() {
        return None;
    }
    // If this process joined again, it would replace the other one, which would then join again in
    // its turn.
    let LocalNode { name, start, same_name_remedy, .. } = &known.local;
    let other = view.members.iter().find(|it| it.name == *name && it.start != *start)?;
    Some(format!(
        "another process has joined as {name}, at {}: a restart of this node, or another node with \
         its name. Stop one of the two; {same_name_remedy}",
        other.address
    ))
}

/// A member that is short of memory makes all owners evict sessions and refuse sign-ins.
// Rule join-with-room (M3).
fn lack_of_room(known: &Knowledge, view: &View, shards: &ShardStatus) -> Option<String> {
    let may_bring_logouts = known.shard_view.has_been_member() && shards.has_data_to_return;
    if may_bring_logouts || shards.has_sessions_to_return {
        return None;
    }
    // Once all larger members are leaving, a small node saves more sessions than none.
    let staying = view.members.iter().filter(|member| !member.leaving);
    let reported = staying.filter_map(|it| known.observed.connections.get(&it.name)?.memory);
    too_little_memory(known.observed.memory, reported)
}

/// The cause and the remedy, if this node is too small beside one of these members.
pub fn too_little_memory(
    own: MemoryUse,
    mut members: impl Iterator<Item = MemoryUse>,
) -> Option<String> {
    let larger = members.find(|member| own.is_too_small_beside(*member))?;
    Some(format!(
        "the sessions of the cluster do not fit into the {} MiB of this node, and another member \
         has {} MiB: raise limits.memory, or the memory of the container",
        own.bytes_max >> 20,
        larger.bytes_max >> 20
    ))
}

/// The view may have come from another new node. A member reports its memory before its status.
fn has_heard_a_member(known: &Knowledge, view: &View) -> bool {
    known.has_leader() || view.members.iter().any(|member| known.peers.get(&member.name).is_some())
}

pub(crate) fn join(local: &LocalNode) -> MembershipCommand {
    MembershipCommand::Join {
        name: local.name.clone(),
        address: SmolStr::from(&local.address),
        zone: local.zone.clone(),
        start: local.start,
        version: WIRE_VERSION,
    }
}

/// True if the command took effect, or had no effect because the view already agrees with it.
fn needs_no_retry(result: &Result<(), ProposeError>) -> bool {
    match result {
        Ok(()) => true,
        Err(ProposeError::Refused { why, .. }) => {
            matches!(
                why,
                CommandError::NoChange | CommandError::NotAMember | CommandError::WrongPhase
            )
        }
        Err(ProposeError::NoLeader | ProposeError::Unknown | ProposeError::Denied(_)) => false,
    }
}
