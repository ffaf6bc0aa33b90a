//! Recovery after the permanent loss of a majority: one survivor founds a new group from its Raft
//! directory, and the other survivors become new voters. Each change is one commit, so a crash
//! leaves the old group or the new one. Decision 018.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{CommittedLeaderId, EntryPayload, Membership};
use protocol::{CommandError, MembershipCommand, MembershipState, Rules, View};
use session::Incarnation;

use super::{
    COMMITTED, IDENTITY, PURGED, RaftIdentity, RaftStore, SNAPSHOT, Snapshot, StoreError, Tables,
    VOTE, random_raft_id,
};
use crate::bootstrap::BootstrapState;
use crate::raft_types::{
    LogId, Membership as StoredMembership, RaftGroup, RaftId, RaftNode, SnapshotMeta, Vote,
};

/// Log entries that the lost majority may have committed without this survivor. Their indexes are
/// skipped: they may be incarnations that stamped sessions. A membership event takes about ten
/// entries, so this covers a hundred thousand events.
const UNKNOWN_ENTRIES_MAX: u64 = 1 << 20;

/// First term of a new group.
const FIRST_TERM: u64 = 1;

/// Why a recovery failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RecoverError {
    /// Neither the directory nor the view describes a cluster. Recover on another survivor, or
    /// found a new cluster.
    #[error("this node has no cluster state to recover; recover on another survivor")]
    NoCluster,
    /// The named survivors are not members. Name some of the members.
    #[error("name at least one survivor, and only members: {0}")]
    Refused(CommandError),
    /// The disk failed. The directory is unchanged or already converted: open it again and check
    /// its identity.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl RaftStore {
    /// Founds a new group in this directory, with this node as its only voter. The group
    /// continues from the latest known state: the committed log of this directory, or `known`, the
    /// view of the node, if that is later. Only the `survivors` stay members, with their
    /// incarnations and sessions; the generation grows by one. [`crate::Voter::start`] then leads
    /// alone. No voter may run on the directory meanwhile.
    ///
    /// Call this on one node only, after an operator has confirmed that the majority is lost for
    /// good: two recovering nodes make two clusters. A survivor may be any member. If no process of
    /// the cluster is alive, name a former process of this node; the next one replaces it.
    ///
    /// # Errors
    /// [`RecoverError`] says what to do.
    pub fn recover(
        &self,
        raft_node: &RaftNode,
        known: &View,
        slots: u16,
        survivors: &BTreeSet<Incarnation>,
    ) -> Result<RaftGroup, RecoverError> {
        let mut membership_state = self.latest_membership_state(known, slots)?;
        let generation = self.generation().max(membership_state.view().generation) + 1;
        let raft_id = random_raft_id()?;
        let group = RaftGroup { generation, founder: raft_id };
        let index = self.last_index()?.max(membership_state.view().epoch).max(known.epoch);
        let index = index.saturating_add(UNKNOWN_ENTRIES_MAX);
        let command = MembershipCommand::Recover { generation, survivors: survivors.clone() };
        membership_state.apply(index, &command).map_err(RecoverError::Refused)?;
        let last = LogId { leader_id: CommittedLeaderId::new(FIRST_TERM, raft_id), index };
        let nodes = BTreeMap::from([(raft_id, raft_node.clone())]);
        let alone = Membership::new(vec![[raft_id].into()], nodes);
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), alone),
            snapshot_id: last.to_string(),
        };
        self.reassign(group, raft_id, |tables| {
            tables.put(SNAPSHOT, &Snapshot { meta, membership_state })?;
            tables.put(PURGED, &last)?;
            tables.put(COMMITTED, &Some(last))?;
            tables.put(VOTE, &Vote::new(FIRST_TERM, raft_id))
        })?;
        Ok(group)
    }

    /// Turns this into the empty directory of a new voter in `group`, for a survivor whose
    /// directory belongs to the previous generation. The old voter is gone permanently. No voter
    /// may run on the directory meanwhile.
    ///
    /// # Errors
    /// The disk failed; the directory is unchanged or already converted.
    pub fn enter(&self, group: RaftGroup) -> Result<(), StoreError> {
        self.reassign(group, random_raft_id()?, |_| Ok(()))
    }

    fn reassign(
        &self,
        group: RaftGroup,
        raft_id: RaftId,
        fill: impl FnOnce(&mut Tables<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.invalidate_run_handles();
        let bootstrap_state = BootstrapState::Joined(group);
        let identity = RaftIdentity { raft_id, bootstrap_state, ..self.identity() };
        self.write(|tables| {
            tables.clear()?;
            tables.put(IDENTITY, &identity)?;
            fill(tables)
        })?;
        *self.shared.identity.lock() = identity;
        Ok(())
    }

    /// Generation of this directory's group, 0 if it has none.
    fn generation(&self) -> u64 {
        self.identity().bootstrap_state.group().map_or(0, |group| group.generation)
    }

    /// The later of the two known states: the committed log, or `known`. Entries that are not known
    /// to be committed are ignored.
    fn latest_membership_state(
        &self,
        known: &View,
        slots: u16,
    ) -> Result<MembershipState, RecoverError> {
        let Snapshot { meta, mut membership_state } = self.snapshot_or_initial(slots)?;
        if let Some(committed) = self.committed()? {
            let first = meta.last_log_id.map_or(0, |applied| applied.index.saturating_add(1));
            for entry in self.entries(first..=committed.index.max(first))? {
                let is_committed = entry.log_id.index <= committed.index;
                if let (EntryPayload::Normal(command), true) = (&entry.payload, is_committed) {
                    // A refused command is refused again.
                    let _ = membership_state.apply(entry.log_id.index, command);
                }
            }
        }
        let version = |view: &View| (view.generation, view.epoch);
        if version(known) > version(membership_state.view()) {
            membership_state = MembershipState::of_view(known.clone(), slots, Rules::default());
        }
        if membership_state.view().is_fixed() {
            Err(RecoverError::NoCluster)
        } else {
            Ok(membership_state)
        }
    }

    /// Highest log index known to this directory.
    fn last_index(&self) -> Result<u64, StoreError> {
        let entry = self.last_entry()?.map(|entry| entry.log_id);
        let snapshot = self.snapshot()?.and_then(|stored| stored.meta.last_log_id);
        let known = [entry, snapshot, self.purged()?, self.committed()?];
        Ok(known.into_iter().flatten().map(|log_id| log_id.index).max().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use protocol::{Copies, MembershipCommand, Zone};

    use super::*;
    use crate::fixtures::{begin_command, join_command, state_after};
    use crate::raft_types::Entry;
    use crate::store::crash_tests::{StoredState, log_id, open};
    use crate::store::memory_disk::{DiskFault, MemoryDisk};

    const SLOTS: u16 = 16;

    /// Recovers with these members, from this view if it is later than the log.
    fn recover(
        store: &RaftStore,
        known: &View,
        survivors: &[u64],
    ) -> Result<RaftGroup, RecoverError> {
        let survivors = survivors.iter().copied().map(Incarnation).collect();
        store.recover(
            &RaftNode { name: "n1".into(), zone: Zone::default() },
            known,
            SLOTS,
            &survivors,
        )
    }

    fn commands() -> Vec<MembershipCommand> {
        let joins = ["n1", "n2", "n3", "n4"].map(|name| join_command(name, 1));
        [begin_command(Copies::Count(NonZeroU16::MIN))].into_iter().chain(joins).collect()
    }

    fn entry(index: u64) -> Entry {
        let payload = EntryPayload::Normal(commands().remove(index as usize - 1));
        Entry { log_id: log_id(1, index), payload }
    }

    /// The view after this many commands.
    fn view(decided: usize) -> View {
        state_after(SLOTS, &commands()[..decided]).view().clone()
    }

    /// A voter with five entries, four of them committed.
    fn survivor(disk: &MemoryDisk) -> RaftStore {
        let store = open(disk).unwrap();
        let group = RaftGroup { generation: 1, founder: RaftId(7) };
        store.write_bootstrap_state(BootstrapState::Joined(group)).unwrap();
        store.write_entries(&[crate::store::crash_tests::entry(0, 0)]).unwrap();
        store.write_vote(&Vote::new_committed(1, RaftId(7))).unwrap();
        store.write_entries(&(1..=5).map(entry).collect::<Vec<_>>()).unwrap();
        store.write_committed(Some(&log_id(1, 4))).unwrap();
        store
    }

    /// The view in the stored snapshot.
    fn stored_view(store: &RaftStore) -> View {
        store.snapshot().unwrap().unwrap().membership_state.view().clone()
    }

    #[test]
    fn a_survivor_continues_from_the_committed_state() {
        let store = survivor(&MemoryDisk::new(0));
        let before = store.identity();
        let group = recover(&store, &View::fixed([], Copies::All), &[2, 3]).unwrap();
        let identity = store.identity();
        assert_ne!(identity.raft_id, before.raft_id);
        assert_eq!(group, RaftGroup { generation: 2, founder: identity.raft_id });
        assert_eq!(identity.bootstrap_state, BootstrapState::Joined(group));
        let view = stored_view(&store);
        assert_eq!((view.generation, view.members.len()), (2, 2));
        assert!(view.contains(Incarnation(2)) && view.contains(Incarnation(3)));
        assert!(view.epoch > 5, "beyond every known index");
        assert!(store.entries(..).unwrap().is_empty());
    }

    #[test]
    fn bound_unknown_entries() {
        let store = survivor(&MemoryDisk::new(0));
        let known_view = View { epoch: 70, ..view(3) };
        recover(&store, &known_view, &[2]).unwrap();
        assert_eq!(stored_view(&store).epoch, 70 + UNKNOWN_ENTRIES_MAX);
        let next = recover(&store, &view(3), &[2]).unwrap();
        assert_eq!(next.generation, 3);
        assert_eq!(stored_view(&store).epoch, 70 + 2 * UNKNOWN_ENTRIES_MAX);
    }

    #[test]
    fn recovery_uses_a_view_that_is_later_than_the_log() {
        let known_view = view(5);
        for (store, what) in [
            (survivor(&MemoryDisk::new(0)), "a voter that lags"),
            (open(&MemoryDisk::new(0)).unwrap(), "a node that never voted"),
        ] {
            let group = recover(&store, &known_view, &[5]).unwrap();
            assert_eq!(group.generation, 2, "{what}");
            assert!(stored_view(&store).contains(Incarnation(5)), "{what}");
        }
    }

    #[test]
    fn a_refused_recovery_changes_nothing() {
        let fixed = View::fixed(["n1".into()], Copies::All);
        let store = open(&MemoryDisk::new(0)).unwrap();
        let nothing = recover(&store, &fixed, &[1]);
        assert!(matches!(nothing, Err(RecoverError::NoCluster)));
        let store = survivor(&MemoryDisk::new(0));
        let before = (store.identity(), StoredState::of(&store));
        for survivors in [&[][..], &[2, 5], &[99]] {
            let refused = recover(&store, &fixed, survivors);
            assert!(matches!(refused, Err(RecoverError::Refused(_))), "{survivors:?}");
        }
        assert_eq!((store.identity(), StoredState::of(&store)), before);
    }

    #[test]
    fn a_directory_that_enters_a_group_becomes_an_empty_new_voter() {
        let store = survivor(&MemoryDisk::new(0));
        let (run, before) = (store.for_one_run(), store.identity());
        let group = RaftGroup { generation: 2, founder: RaftId(9) };
        store.enter(group).unwrap();
        assert_ne!(store.identity().raft_id, before.raft_id);
        assert_eq!(store.identity().bootstrap_state, BootstrapState::Joined(group));
        let empty = open(&MemoryDisk::new(0)).unwrap();
        empty.write_bootstrap_state(BootstrapState::Joined(group)).unwrap();
        assert_eq!(StoredState::of(&store), StoredState::of(&empty));
        let late = run.write_vote(&Vote::new(9, before.raft_id));
        assert!(matches!(late, Err(StoreError::Closed)), "the old voter must not write");
    }

    /// Crashes at each write of the conversion.
    #[test]
    fn a_crash_leaves_the_old_directory_or_the_new_one() {
        let conversions: [fn(&RaftStore) -> bool; 2] = [
            |store| recover(store, &view(4), &[2]).is_ok(),
            |store| store.enter(RaftGroup { generation: 2, founder: RaftId(9) }).is_ok(),
        ];
        for convert in conversions {
            let (mut old, mut new) = (0, 0);
            for seed in 0..6 {
                for crash_after in 0.. {
                    let disk = MemoryDisk::new(seed * 1_000 + crash_after);
                    let store = survivor(&disk);
                    let before = (store.identity(), StoredState::of(&store));
                    disk.set_fault(DiskFault::CrashAfter(crash_after));
                    let is_done = convert(&store);
                    let ended_before_crash = disk.next_fault() != DiskFault::CrashAfter(0);
                    drop(store);
                    disk.crash();
                    let store =
                        open(&disk).unwrap_or_else(|error| panic!("{crash_after}: {error}"));
                    if (store.identity(), StoredState::of(&store)) == before {
                        assert!(!is_done, "a successful conversion was lost");
                        old += 1;
                    } else {
                        let BootstrapState::Joined(group) = store.identity().bootstrap_state else {
                            panic!()
                        };
                        assert_eq!(group.generation, 2);
                        assert!(store.entries(..).unwrap().is_empty());
                        assert_ne!(store.identity().raft_id, before.0.raft_id);
                        new += 1;
                    }
                    if ended_before_crash {
                        break;
                    }
                }
            }
            assert!(old > 6 && new > 6, "{old} old, {new} new");
        }
    }
}
