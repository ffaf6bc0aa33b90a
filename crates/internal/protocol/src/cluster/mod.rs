//! What a shard knows of its cluster: the view, which members answer, and the slots for which this
//! process is authoritative.

mod catch_up;
mod doubts;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use session::{HybridTime, Incarnation, SessionKey, Slot, Time, VersionVector};

use crate::limits::{EPOCHS_AHEAD_MAX, NEWCOMER_MS, NEWER_VIEW_REPORT_MS, RECONNECT_GRACE_MS};
use crate::liveness::ClockState;
use crate::membership::{Copies, Layout, MemberName, Placement, View};
use crate::options::Options;
use catch_up::CatchUp;
use doubts::Doubts;
pub use doubts::{ReasonToAsk, TrustChange};

/// The cluster as one shard sees it during one membership of its process.
#[derive(Clone, Hash)]
pub(crate) struct Cluster {
    /// This process.
    pub(crate) local: Incarnation,
    /// The last view in which this process was a member.
    pub(crate) view: View,
    /// The owners under `view`.
    pub(crate) placement: Placement,
    /// Whether this process's clock agrees with those of the members.
    pub(crate) clock_state: ClockState,
    /// False before the first join, and after a removal.
    is_member: bool,
    /// The processes of the other members.
    peers: BTreeMap<Incarnation, Peer>,
    /// Processes that answer, members or not. The driver's connections limit their number.
    connected: BTreeSet<Incarnation>,
    /// When `connected` or the view last changed.
    links_changed: Time,
    /// Only this field outlives a membership.
    pub(crate) doubts: Doubts,
    /// Generation and epoch of the last later view that was reported, and when.
    behind: Option<((u64, u64), Time)>,
    catch_up: CatchUp,
    /// Processes that this node must compare with before it is synced in a layout (rule V7).
    sources: BTreeSet<Incarnation>,
    /// True while this process has returned with data that other owners may lack.
    is_returning: bool,
    return_within_ms: u64,
}

#[derive(Clone, Copy, Hash)]
struct Peer {
    /// `None` exactly while it is connected.
    silent_since: Option<Time>,
    /// `None` until its first message of this generation.
    last_received: Option<Time>,
    /// True if a read that began after its last message has ended without its answer.
    owes_answer: bool,
    /// Its last sign of life; `None` until its first heartbeat.
    heard: Option<Time>,
    /// True if a write has waited for it in full since then.
    is_given_up: bool,
    /// True if it has stopped since then, or its port was closed.
    has_ended: bool,
}

/// What a new view has replaced.
pub(crate) struct ViewChange {
    pub(crate) earlier: View,
    /// The owners under `earlier`.
    pub(crate) before: Placement,
    /// The processes that are no members any more.
    pub(crate) gone: Vec<Incarnation>,
}

impl Cluster {
    /// The cluster of a process that is not yet a member.
    pub(crate) fn before_join(options: &Options) -> Self {
        let nobody = View::fixed([], Copies::All);
        Self { is_member: false, ..Self::new(options, &nobody, false, Time(0)) }
    }

    /// The cluster of a process that joins now, and [adopts](Self::adopt) `first` next.
    pub(crate) fn new(options: &Options, first: &View, brings_data: bool, now: Time) -> Self {
        let (first_slot, slots) = options.slots();
        let names = first.members.iter().map(|member| member.name.clone());
        let others = names.filter(|name| *name != options.name);
        Self {
            local: options.incarnation,
            view: View::fixed([], Copies::All),
            placement: Placement::new(first, first_slot, slots),
            clock_state: ClockState::Right,
            is_member: true,
            peers: BTreeMap::new(),
            connected: BTreeSet::new(),
            links_changed: now,
            doubts: Doubts::default(),
            behind: None,
            catch_up: CatchUp::new(now, others, options.slots()),
            sources: BTreeSet::new(),
            is_returning: brings_data,
            return_within_ms: options.return_within_ms,
        }
    }

    // --- views ---

    pub(crate) const fn is_member(&self) -> bool {
        self.is_member
    }

    /// When this process joined.
    pub(crate) const fn joined(&self) -> Time {
        self.catch_up.started()
    }

    pub(crate) const fn handle_removal(&mut self) {
        self.is_member = false;
    }

    /// Adopts a view that has this process. [`refresh_sync`](Self::refresh_sync) must follow.
    pub(crate) fn adopt(&mut self, view: View, now: Time) -> ViewChange {
        let placement = self.placement.for_view(&self.view, &view);
        let before = std::mem::replace(&mut self.placement, placement);
        let earlier = std::mem::replace(&mut self.view, view);
        self.links_changed = now;
        self.behind = None;
        let gone = self.peers().filter(|peer| !self.view.contains(*peer)).collect();
        self.peers.retain(|peer, _| self.view.contains(*peer));
        let members = self.view.members.iter().filter_map(|member| member.incarnation);
        for peer in members.filter(|member| *member != self.local) {
            let silent_since = (!self.connected.contains(&peer)).then_some(now);
            self.peers.entry(peer).or_insert(Peer {
                silent_since,
                last_received: None,
                owes_answer: false,
                heard: None,
                is_given_up: false,
                has_ended: false,
            });
        }
        // Two generations may continue the same layouts in different ways, so the epoch of a
        // comparison in one says nothing about the other. Rule sealed-comparison (V6).
        let is_same_generation = earlier.generation == self.view.generation;
        self.catch_up.retain(|incarnation| is_same_generation && self.view.contains(incarnation));
        if !is_same_generation {
            for peer in self.peers.values_mut() {
                peer.last_received = None;
            }
        }
        ViewChange { earlier, before, gone }
    }

    /// The slots that were lost after the epoch `since`. Ignores losses from before this process
    /// joined, but not those that its own join revealed: their epoch is its incarnation.
    pub(crate) fn losses_since(&self, since: u64) -> Vec<Slot> {
        let since = match self.view.is_fixed() {
            true => since,
            false => since.max(self.local.0.saturating_sub(1)),
        };
        let new = self.view.losses.iter().filter(|(_, epoch)| **epoch > since);
        new.map(|(slot, _)| *slot).filter(|slot| self.placement.holds(*slot)).collect()
    }

    /// A peer has this view. True if it is later and the driver must be told: at once if it has
    /// not heard of that view, and then every second while peers report it. A peer that names a
    /// wrong epoch does not suppress later reports.
    // Rule view-epochs (V1).
    pub(crate) fn note_view_of_peer(&mut self, generation: u64, epoch: u64, now: Time) -> bool {
        let seen = (generation, epoch);
        if self.view.is_fixed() || seen <= (self.view.generation, self.view.epoch) {
            return false;
        }
        let is_known = self
            .behind
            .is_some_and(|(reported, at)| seen <= reported && now.since(at) < NEWER_VIEW_REPORT_MS);
        if !is_known {
            self.behind = Some((seen, now));
        }
        !is_known
    }

    /// True if the process may be a member in a later view. All members of earlier views have lower
    /// incarnations, and much higher ones belong to other clusters.
    // Rules report-lost-writes (K3), confirm-absence (N1), unknown-is-not-absent (V16).
    pub(crate) fn may_have_joined(
        &self,
        incarnation: Incarnation,
        stamped: HybridTime,
        now: Time,
    ) -> bool {
        let ahead = incarnation.process().0.saturating_sub(self.view.epoch);
        let later = !self.view.is_fixed() && (1..EPOCHS_AHEAD_MAX).contains(&ahead);
        later && (self.behind.is_some() || now.since(stamped.time()) < NEWCOMER_MS)
    }

    /// True if the process is no member, and has not joined this generation either.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn is_of_other_cluster(&self, process: Incarnation) -> bool {
        let joins = self.view.generation..self.view.epoch.saturating_add(EPOCHS_AHEAD_MAX);
        let is_member = process == self.local || self.is_peer(process);
        !self.view.is_fixed() && !is_member && !joins.contains(&process.0)
    }

    // --- peers ---

    /// The processes of the other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.peers.keys().copied()
    }

    pub(crate) fn is_peer(&self, process: Incarnation) -> bool {
        self.peers.contains_key(&process)
    }

    /// True if the process is another member, and not suspected.
    pub(crate) fn is_reachable(&self, process: Incarnation) -> bool {
        self.peers.get(&process).is_some_and(|peer| peer.silent_since.is_none())
    }

    /// A process, member or not, became reachable or is suspected.
    pub(crate) fn handle_reachable(&mut self, process: Incarnation, reachable: bool, now: Time) {
        let has_changed = match reachable {
            true => self.connected.insert(process),
            false => self.connected.remove(&process),
        };
        if !has_changed {
            return;
        }
        self.links_changed = now;
        if reachable {
            self.note_new_link(process, now);
        }
        if let Some(peer) = self.peers.get_mut(&process) {
            peer.silent_since = (!reachable).then_some(now);
        }
    }

    /// Notes a message of that process. Returns false if it is not a peer.
    pub(crate) fn note_received(&mut self, from: Incarnation, now: Time) -> bool {
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        peer.last_received = Some(now);
        peer.owes_answer = false;
        true
    }

    /// The last sign of life of a reachable peer. A distant one may never have sent a heartbeat.
    pub(crate) fn last_heard(&self, member: Incarnation) -> Option<Time> {
        let peer = self.peers.get(&member).filter(|peer| peer.silent_since.is_none())?;
        peer.heard.or(peer.last_received)
    }

    /// A read that `began` then has asked this member, and has ended without its answer.
    pub(crate) fn note_missing_answer(&mut self, member: Incarnation, began: Time) {
        if let Some(peer) = self.peers.get_mut(&member) {
            peer.owes_answer |= peer.last_received <= Some(began);
        }
    }

    pub(crate) fn owes_answer(&self, member: Incarnation) -> bool {
        self.peers.get(&member).is_some_and(|peer| peer.owes_answer)
    }

    /// When the last message of the member arrived in this generation.
    pub(crate) fn last_received(&self, member: Incarnation) -> Option<Time> {
        self.peers.get(&member)?.last_received
    }

    /// True if disconnected nodes had time to reconnect, for a request that `began` then. After a
    /// second without a change of any link or of the view, they count as down.
    // Rules read-covers-token (K2), owners-write (N2).
    pub(crate) fn had_time_to_reconnect(&self, began: Time, now: Time) -> bool {
        // A later view may bring the node that is needed.
        let since = if self.behind.is_some() { began } else { began.min(self.links_changed) };
        now.since(since) >= RECONNECT_GRACE_MS
    }

    /// True if a process that went silent at `since` may still return with its data.
    // Rule wait-for-absent (V13).
    pub(crate) const fn may_return(&self, since: Time, now: Time) -> bool {
        now.since(since) < self.return_within_ms
    }

    /// True if the member has been silent for so long that no request waits for it any more.
    pub(crate) fn is_presumed_dead(&self, member: Incarnation, now: Time) -> bool {
        let silent_since = self.peers.get(&member).and_then(|peer| peer.silent_since);
        silent_since.is_some_and(|since| !self.may_return(since, now))
    }

    /// True unless this process's clock is known to be right.
    // Rule wrong-clock (H3).
    pub(crate) fn has_clock_fault(&self) -> bool {
        self.clock_state != ClockState::Right
    }

    // --- owners ---

    /// True if this process owns the slot of `key`, synced or not.
    pub(crate) fn owns(&self, key: SessionKey) -> bool {
        self.placement.holds(key.slot()) && self.placement.is_owner(key.slot(), self.local)
    }

    /// True if this process owns the slot of `key` and has all acknowledged writes to it.
    pub(crate) fn is_authoritative_for(&self, key: SessionKey) -> bool {
        self.is_authoritative_in(key.slot())
    }

    pub(crate) fn is_authoritative_in(&self, slot: Slot) -> bool {
        self.catch_up.is_authoritative_for(slot) && self.is_member
    }

    pub(crate) fn is_authoritative_for_any(&self) -> bool {
        self.catch_up.is_authoritative_for_any()
    }

    /// Only an owner that has caught up and whose clock is right may stamp.
    pub(crate) fn can_coordinate(&self, key: SessionKey) -> bool {
        self.is_authoritative_for(key) && !self.has_clock_fault()
    }

    /// True if this node owns the session and has not caught up with it yet. It will soon have the
    /// data itself, whichever other owners answer.
    pub(crate) fn is_catching_up_with(&self, key: SessionKey) -> bool {
        self.owns(key) && !self.is_authoritative_for(key)
    }

    /// True if this node cannot catch up with the session for as long as another owner is silent.
    // Rule wait-for-absent (V13).
    pub(crate) fn awaits_silent_owner(&self, key: SessionKey) -> bool {
        let is_silent_source = |owner| self.sources.contains(&owner) && !self.is_reachable(owner);
        self.is_catching_up_with(key) && self.placement.owners(key.slot()).any(is_silent_source)
    }

    /// True if this node may serve its copies in the slot of `key` without asking another.
    // Rule confirm-with-next-owner (N4).
    pub(crate) fn serves_alone(&self, key: SessionKey) -> bool {
        self.is_authoritative_for(key) && !self.may_have_lost_ownership(key.slot())
    }

    /// True if other members may already use only the newest layout, in which this node does not
    /// own the slot. Then it does not learn which sessions end or begin there. The older layouts
    /// end only after it has reported to be synced. Without a newer owner, it uses its own copy.
    // Rule confirm-with-next-owner (N4).
    pub(crate) fn may_have_lost_ownership(&self, slot: Slot) -> bool {
        let [_, .., newest] = self.view.layouts.as_slice() else { return false };
        let local = self.local;
        let is_in_newest = || newest.members.iter().any(|member| member.incarnation == Some(local));
        (self.catch_up.has_reported_sync() || !is_in_newest())
            && !self.placement.is_newest_owner(slot, local)
            && self.placement.newest_owners(slot).any(|owner| self.is_reachable(owner))
    }

    /// True if this node is going to drop the session. The next owner may have compared it already,
    /// and would never learn of an end that only this node can derive.
    // Rule refresh-token-ends (D10).
    pub(crate) fn is_handing_over(&self, key: SessionKey) -> bool {
        !self.placement.is_newest_owner(key.slot(), self.local)
    }

    /// True if an answer from `epoch` may refer to an ownership that is over. Since then the
    /// process may have dropped the slot and become an owner again without data. It is asked again.
    // Rules acks-from-owners (V3), drop-after-handoff (V9), confirm-absence (N1).
    pub(crate) fn is_outdated(&self, from: Incarnation, epoch: u64, key: SessionKey) -> bool {
        self.placement.has_layout_after(epoch)
            && self.placement.owned_since(key.slot(), from).is_some_and(|since| epoch < since)
    }

    /// True if any slot of this shard is owned by this node and by `peer`.
    pub(crate) fn shares_with(&self, peer: Incarnation) -> bool {
        let local = self.local;
        let both = |slot: Slot| {
            self.placement.is_owner(slot, local) && self.placement.is_owner(slot, peer)
        };
        self.placement.slots().any(both)
    }

    /// True if the slot has owners, and no request waits for any of them any more.
    pub(crate) fn has_only_dead_owners(&self, slot: Slot, now: Time) -> bool {
        self.placement.owners(slot).next().is_some()
            && self.placement.owners(slot).all(|owner| self.is_presumed_dead(owner, now))
    }

    /// Nodes that may hold a session of the slot: its owners, and members that have just joined,
    /// because some of them may have returned with data.
    // Rule wait-for-absent (V13).
    pub(crate) fn possible_holders(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        let is_other =
            move |incarnation: &Incarnation| !self.placement.is_owner(slot, *incarnation);
        let newcomers = self.placement.newcomers().iter().copied().filter(is_other);
        self.placement.owners(slot).chain(newcomers)
    }

    /// The reachable owner with the latest write in `version`, else the first one. An owner had all
    /// that the client had seen before it wrote, so its answer is nearly always enough.
    // Rules fetch-without-keeping (N3), owners-write (N2).
    pub(crate) fn likeliest_owner(
        &self,
        key: SessionKey,
        version: &VersionVector,
        has_user_limit: bool,
    ) -> Option<Incarnation> {
        let owners = self.placement.owners(key.slot());
        let mut reachable = owners.filter(|owner| self.is_reachable(*owner));
        if has_user_limit {
            // A sign-in would need the first owner (rule D9), and its answer saves a probe.
            return reachable.next();
        }
        reachable.min_by_key(|owner| {
            let writes = version.iter().filter(|(writer, _)| writer.process() == *owner);
            Reverse(writes.map(|(_, time)| time).max())
        })
    }

    /// The newcomers that a request without a token asks before it is told that there is no such
    /// session. They may have brought it from another cluster.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn reachable_newcomers(&self) -> impl Iterator<Item = Incarnation> + '_ {
        let newcomers = self.placement.newcomers().iter().copied();
        newcomers.filter(|newcomer| self.is_reachable(*newcomer))
    }

    // --- catching up ---

    /// See [`Node::is_synced`](crate::Node::is_synced).
    pub(crate) fn is_synced(&self) -> bool {
        if self.view.is_fixed() {
            return self.sync_pending() == 0;
        }
        let local = Some(self.local);
        let in_layout =
            |layout: &Layout| layout.members.iter().any(|member| member.incarnation == local);
        let settled = self.view.layouts.first().is_some_and(in_layout);
        self.is_member && (settled || self.catch_up.has_reported_sync())
    }

    /// Number of members that this node still has to catch up with.
    pub(crate) fn sync_pending(&self) -> usize {
        if self.view.is_fixed() { self.catch_up.pending() } else { self.sources.len() }
    }

    /// The processes that this node must compare with before it is synced in a layout.
    pub(crate) const fn sources(&self) -> &BTreeSet<Incarnation> {
        &self.sources
    }

    pub(crate) const fn is_returning(&self) -> bool {
        self.is_returning
    }

    /// A comparison with `peer` is complete, and all its answers were from `epoch` or later. True
    /// if [`refresh_sync`](Self::refresh_sync) must follow.
    pub(crate) fn note_comparison(&mut self, peer: Incarnation, epoch: u64) -> bool {
        let is_new = self.catch_up.compared_with(self.view.name_of(peer), peer, epoch);
        // With only one layout in force, there is nothing to catch up with.
        match self.view.is_fixed() {
            true => is_new || self.catch_up.pending() > 0,
            false => is_new && self.view.layouts.len() > 1,
        }
    }

    /// Recomputes the slots for which this node is authoritative, and returns the epochs of the
    /// layouts in which it has become synced. A process that has returned is synced only once every
    /// owner has the data that it brought. Until then it is a newcomer, which others ask before
    /// they deny a session.
    // Rules catch-up-before-switch (V7), wait-for-absent (V13).
    pub(crate) fn refresh_sync(&mut self, awaits_handoff: bool, now: Time) -> Vec<u64> {
        let mut synced = Vec::from_iter(self.check_fixed_view_sync(now));
        let Self { catch_up, view, placement, local, .. } = self;
        catch_up.refresh(view, placement, *local);
        self.is_returning &= awaits_handoff;
        if !self.is_returning {
            synced.extend(catch_up.take_newly_synced_layouts(view, placement, *local));
        }
        self.sources = catch_up.sources(view, placement, *local);
        synced
    }

    /// Under a fixed view, a new node catches up once, with every member that answers. Returns the
    /// epoch of the view if that is complete now.
    pub(crate) fn check_fixed_view_sync(&mut self, now: Time) -> Option<u64> {
        if !self.view.is_fixed() {
            return None;
        }
        let is_silent = |name: &MemberName| {
            let member = self.view.members.iter().find(|member| member.name == *name);
            !member.and_then(|it| it.incarnation).is_some_and(|it| self.connected.contains(&it))
        };
        self.catch_up.check_fixed_view_sync(now, is_silent).then_some(self.view.epoch)
    }
}
