//! Membership commands and their effects.

mod any_order;

use super::*;
use crate::fixtures::copies;
use crate::membership::Zone;

const SLOTS: u16 = 32;

fn join(name: &str, start: u64) -> MembershipCommand {
    join_of(name, start, crate::wire::WIRE_VERSION)
}

fn join_of(name: &str, start: u64, version: u8) -> MembershipCommand {
    let (address, zone) = ("".into(), Zone::default());
    MembershipCommand::Join { name: name.into(), address, zone, start, version }
}

fn begin(generation: u64, count: u16) -> MembershipCommand {
    let protocol = crate::wire::WIRE_VERSION;
    MembershipCommand::Begin { generation, copies: copies(count), protocol }
}

fn recover(generation: u64, survivors: impl IntoIterator<Item = Incarnation>) -> MembershipCommand {
    MembershipCommand::Recover { generation, survivors: survivors.into_iter().collect() }
}

/// The state of the log and the index of its last command.
struct Log {
    membership_state: MembershipState,
    index: u64,
}

impl Log {
    fn new() -> Self {
        Self { membership_state: MembershipState::new(SLOTS), index: 0 }
    }

    /// A cluster with these synced members and this number of copies.
    fn of(names: &[&str], count: u16) -> Self {
        let mut log = Self::new();
        log.ok(begin(1, count));
        for name in names {
            log.ok(join(name, 1));
            log.sync();
        }
        log
    }

    fn apply(&mut self, command: &MembershipCommand) -> Result<(), CommandError> {
        self.index += 1;
        self.membership_state.apply(self.index, command)
    }

    #[expect(clippy::needless_pass_by_value, reason = "keeps the call sites short")]
    #[track_caller]
    fn ok(&mut self, command: MembershipCommand) {
        assert_eq!(self.apply(&command), Ok(()), "{command:?}");
    }

    /// The command is refused and changes nothing.
    #[expect(clippy::needless_pass_by_value, reason = "keeps the call sites short")]
    #[track_caller]
    fn refuses(&mut self, command: MembershipCommand, refused: CommandError) {
        let before = self.view().clone();
        assert_eq!(self.apply(&command), Err(refused), "{command:?}");
        assert_eq!(self.view(), &before);
    }

    fn view(&self) -> &View {
        self.membership_state.view()
    }

    fn incarnation(&self, name: &str) -> Incarnation {
        let member = self.view().members.iter().find(|member| member.name == name.into());
        member.and_then(|member| member.incarnation).expect("a member")
    }

    fn remove(&self, name: &str, accept_loss: bool) -> MembershipCommand {
        MembershipCommand::Remove { incarnation: self.incarnation(name), accept_loss }
    }

    fn synced(&self, name: &str) -> MembershipCommand {
        let epoch = self.view().layouts.last().expect("a layout").epoch;
        MembershipCommand::Synced { incarnation: self.incarnation(name), epoch }
    }

    /// All members report that they are synced, until no transition is under way.
    fn sync(&mut self) {
        loop {
            let next = self.membership_state.unsynced().next();
            let Some(incarnation) = next else { break };
            let epoch = self.view().layouts.last().expect("a layout").epoch;
            self.ok(MembershipCommand::Synced { incarnation, epoch });
        }
    }

    /// The members of each layout in force.
    fn layouts(&self) -> Vec<String> {
        let names = |layout: &Layout| -> String {
            layout.members.iter().map(|member| member.name.0.as_str()).collect()
        };
        self.view().layouts.iter().map(names).collect()
    }
}

#[test]
fn commands_before_the_cluster_begins_are_refused() {
    let mut log = Log::new();
    log.refuses(join("a", 1), CommandError::WrongPhase);
    log.refuses(MembershipCommand::Resize { copies: copies(2) }, CommandError::WrongPhase);
    log.refuses(begin(0, 2), CommandError::Stale);
    log.ok(begin(1, 2));
    log.refuses(begin(2, 2), CommandError::WrongPhase);
    assert!(log.view().layouts.is_empty() && log.view().members.is_empty());
}

/// Tests rule view-epochs (V1): an old index is refused, and the epoch is the index.
#[test]
fn commands_come_in_the_order_of_their_indexes() {
    let mut log = Log::of(&["a"], 2);
    let epoch = log.view().epoch;
    assert_eq!(log.membership_state.apply(epoch, &join("b", 1)), Err(CommandError::Stale));
    assert_eq!(log.membership_state.apply(epoch - 1, &join("b", 1)), Err(CommandError::Stale));
    assert_eq!(log.membership_state.apply(epoch + 70, &join("b", 1)), Ok(()));
    assert_eq!(log.view().epoch, epoch + 70);
    assert_eq!(
        log.incarnation("b"),
        Incarnation(epoch + 70),
        "the incarnation is the log index of the join"
    );
}

/// Tests rule overlapping-layouts (V4): the old layout stays until the new one is synced.
#[test]
fn a_join_begins_a_transition_that_ends_when_all_are_synced() {
    let mut log = Log::of(&["a", "b"], 2);
    log.ok(join("c", 1));
    assert_eq!(log.layouts(), ["ab", "abc"]);
    for (name, after) in [("c", 2), ("a", 2), ("b", 1)] {
        log.ok(log.synced(name));
        assert_eq!(log.view().layouts.len(), after, "after {name}");
    }
    assert_eq!(log.layouts(), ["abc"]);
    assert!(log.view().losses.is_empty());
}

#[test]
fn a_repeated_join_changes_nothing() {
    let mut log = Log::of(&["a", "b"], 2);
    log.ok(join("c", 5));
    log.refuses(join("c", 5), CommandError::NoChange);
    log.sync();
    log.refuses(join("c", 5), CommandError::NoChange);
    log.refuses(join("a", 1), CommandError::NoChange);
}

/// Tests rule return-with-data (V11): the last process to join under a name is the member.
#[test]
fn a_join_of_the_same_name_removes_the_earlier_process() {
    let mut log = Log::of(&["a", "b"], 2);
    let before = log.incarnation("b");
    log.ok(join("b", 2));
    assert!(!log.view().contains(before) && log.view().contains(log.incarnation("b")));
    assert_eq!(log.layouts(), ["ab", "ab"], "the new process must catch up");
    assert_eq!(log.membership_state.unsynced().count(), 2);
    log.refuses(MembershipCommand::Drain { incarnation: before }, CommandError::NotAMember);
    assert!(log.view().losses.is_empty(), "a has all the data");
    log.sync();

    let mut alone = Log::of(&["a"], 2);
    alone.ok(join("a", 2));
    assert_eq!(alone.view().losses.len(), usize::from(SLOTS), "only a had the data");
}

#[test]
fn bound_members_max() {
    let mut log = Log::new();
    log.membership_state = MembershipState::new(1);
    log.ok(begin(1, 1));
    for number in 0..Incarnation::MEMBERS_MAX {
        log.ok(join(&number.to_string(), 1));
    }
    log.refuses(join("one more", 1), CommandError::ClusterFull);
    log.ok(join("7", 2));
}

/// Tests rule catch-up-before-switch (V7).
#[test]
fn a_synced_report_counts_once_and_only_for_the_next_layout() {
    let mut log = Log::of(&["a", "b"], 2);
    log.refuses(log.synced("a"), CommandError::NoChange);
    log.ok(join("c", 1));
    let (c, epoch) = (log.incarnation("c"), log.view().epoch);
    log.refuses(
        MembershipCommand::Synced { incarnation: c, epoch: epoch + 1 },
        CommandError::NoChange,
    );
    log.refuses(
        MembershipCommand::Synced { incarnation: Incarnation(999), epoch },
        CommandError::NotAMember,
    );
    log.ok(MembershipCommand::Synced { incarnation: c, epoch });
    log.refuses(MembershipCommand::Synced { incarnation: c, epoch }, CommandError::NoChange);
    log.ok(join("d", 1));
    let d = MembershipCommand::Synced { incarnation: log.incarnation("d"), epoch };
    log.refuses(d, CommandError::NoChange);
    assert_eq!(log.layouts(), ["ab", "abc"], "d waits for the current transition");
    log.sync();
    assert_eq!(log.layouts(), ["abcd"]);
}

#[test]
fn a_draining_member_leaves_without_loss() {
    let mut log = Log::of(&["a", "b", "c"], 1);
    let drain = MembershipCommand::Drain { incarnation: log.incarnation("b") };
    log.ok(drain.clone());
    log.refuses(drain, CommandError::NoChange);
    assert_eq!(log.layouts(), ["abc", "ac"]);
    let Err(CommandError::WouldLoseData(slots)) = log.apply(&log.remove("b", false)) else {
        panic!("b is still the only holder of its slots");
    };
    assert!(!slots.is_empty() && slots.len() < usize::from(SLOTS));
    log.sync();
    log.ok(log.remove("b", false));
    assert_eq!(log.layouts(), ["ac"]);
    assert!(log.view().losses.is_empty());
}

#[test]
fn the_last_member_keeps_its_slots_while_it_drains() {
    let mut log = Log::of(&["a"], 1);
    log.ok(MembershipCommand::Drain { incarnation: log.incarnation("a") });
    assert_eq!(log.layouts(), ["a"], "no other member can take the slots");
    log.ok(join("b", 1));
    assert_eq!(log.layouts(), ["a", "b"]);
}

/// Tests rule explicit-loss (V8): one of two owners can be removed, the last one not silently.
#[test]
fn the_last_owner_of_a_slot_is_not_removed_silently() {
    let mut log = Log::of(&["a", "b", "c"], 2);
    log.ok(log.remove("a", false));
    assert!(log.view().losses.is_empty());
    let Err(CommandError::WouldLoseData(slots)) = log.apply(&log.remove("b", false)) else {
        panic!("b is the last owner of the slots that it shared with a");
    };
    log.ok(log.remove("b", true));
    assert_eq!(log.view().losses.keys().copied().collect::<Vec<_>>(), slots);
    assert!(log.view().losses.values().all(|epoch| *epoch == log.index));
    log.refuses(
        MembershipCommand::Remove { incarnation: Incarnation(2), accept_loss: true },
        CommandError::NotAMember,
    );
}

/// Tests rule explicit-loss (V8): data written after a loss is protected against the next loss.
#[test]
fn a_slot_that_was_lost_is_guarded_again() {
    let mut log = Log::of(&["a"], 1);
    log.ok(join("b", 1));
    log.ok(MembershipCommand::Drain { incarnation: log.incarnation("a") });
    log.sync();
    assert_eq!(log.layouts(), ["b"]);
    log.ok(join("c", 1));
    log.ok(log.remove("b", true));
    assert_eq!(log.view().losses.len(), usize::from(SLOTS));
    let first = log.index;
    log.ok(join("d", 1));
    log.ok(log.remove("d", true));
    let Err(CommandError::WouldLoseData(slots)) = log.apply(&log.remove("c", false)) else {
        panic!("c holds the writes since the loss, even if it has not reported to be synced");
    };
    assert_eq!(slots.len(), usize::from(SLOTS));
    log.ok(log.remove("c", true));
    assert!(log.view().losses.values().all(|epoch| *epoch > first));
}

/// Tests rule explicit-loss (V8): a member that is synced in a later layout is authoritative.
#[test]
fn an_earlier_owner_can_go_once_a_new_one_is_synced() {
    let mut log = Log::of(&["a"], 1);
    log.ok(MembershipCommand::Drain { incarnation: log.incarnation("a") });
    log.ok(join("b", 1));
    log.ok(join("c", 1));
    assert_eq!(log.layouts(), ["a", "b"]);
    let Err(CommandError::WouldLoseData(_)) = log.apply(&log.remove("a", false)) else {
        panic!("b has not reported");
    };
    let view = log.view().clone();
    log.ok(log.synced("b"));
    assert_ne!(&view, log.view());
    assert_eq!(log.layouts(), ["b", "bc"], "the transition for c starts");
    log.ok(log.remove("a", false));
}

#[test]
fn a_resize_starts_a_transition() {
    let mut log = Log::of(&["a", "b", "c"], 2);
    log.refuses(MembershipCommand::Resize { copies: copies(2) }, CommandError::NoChange);
    log.ok(MembershipCommand::Resize { copies: Copies::All });
    assert_eq!(log.layouts(), ["abc", "abc"]);
    log.ok(MembershipCommand::Resize { copies: copies(1) });
    assert_eq!(log.layouts().len(), 2, "one transition at a time");
    log.sync();
    assert_eq!(log.view().layouts[0].copies, copies(1));
    assert_eq!(log.layouts().len(), 1);
}

/// Tests rule overlapping-layouts (V4): a removal does not wait for the end of a transition,
/// because slots have lost an owner.
#[test]
fn a_removal_during_a_transition_begins_a_third_layout() {
    let mut log = Log::of(&["a", "b", "c"], 2);
    log.ok(join("d", 1));
    log.ok(log.remove("c", false));
    assert_eq!(log.layouts(), ["abc", "abcd", "abd"]);
    log.sync();
    assert_eq!(log.layouts(), ["abd"]);
}

#[test]
fn bound_layouts_max() {
    let mut log = Log::of(&["a"], 1);
    for number in 0..20 {
        log.ok(join("b", number));
        assert!(log.view().layouts.len() <= LAYOUTS_MAX);
    }
    assert!(log.view().losses.is_empty(), "a has all the data");
    log.sync();
    assert_eq!(log.layouts(), ["ab"]);
}

/// Tests rule explicit-loss (V8): only slots without a survivor are lost.
#[test]
fn several_survivors_continue_together() {
    let mut log = Log::of(&["a", "b", "c", "d", "e"], 2);
    let (b, d) = (log.incarnation("b"), log.incarnation("d"));
    let before = Placement::new(log.view(), 0, SLOTS);
    log.ok(recover(2, [b, d]));
    assert_eq!((log.incarnation("b"), log.incarnation("d")), (b, d));
    assert_eq!(log.layouts(), ["abcde", "bd"]);
    let held = |slot: &Slot| before.owners(*slot).any(|owner| owner == b || owner == d);
    let lost: Vec<Slot> = before.slots().filter(|slot| !held(slot)).collect();
    assert!(!lost.is_empty() && lost.len() < usize::from(SLOTS) / 2);
    assert!(lost.iter().eq(log.view().losses.keys()));
    log.sync();
    assert_eq!(log.layouts(), ["bd"]);
}

/// Tests rule explicit-loss (V8): what a view does not say is assumed to be lost.
#[test]
fn a_state_can_continue_from_a_view() {
    let mut log = Log::of(&["a", "b", "c"], 2);
    log.ok(join("d", 1));
    let view = log.view().clone();
    log.membership_state = MembershipState::of_view(view.clone(), SLOTS);
    assert_eq!(log.view(), &view);
    assert_eq!(log.membership_state.unsynced().count(), 4);
    log.ok(recover(2, [log.incarnation("a")]));
    log.sync();
    assert_eq!(log.layouts(), ["a"]);
    log.refuses(MembershipCommand::Resize { copies: copies(2) }, CommandError::NoChange);
    let begun = MembershipState::of_view(Log::new().membership_state.view, SLOTS);
    assert_eq!(begun.wanted, Copies::All);
}

#[test]
fn one_survivor_continues_in_a_new_generation() {
    let mut log = Log::of(&["a", "b", "c"], 2);
    log.refuses(recover(2, []), CommandError::NotAMember);
    log.refuses(recover(2, [log.incarnation("b"), Incarnation(999)]), CommandError::NotAMember);
    log.refuses(recover(1, [log.incarnation("b")]), CommandError::Stale);
    log.ok(recover(2, [log.incarnation("b")]));
    log.refuses(recover(2, [log.incarnation("b")]), CommandError::Stale);
    assert_eq!(log.view().generation, 2);
    assert_eq!(log.view().members.len(), 1);
    log.sync();
    assert_eq!(log.layouts(), ["b"]);
    let lost = log.view().losses.len();
    assert!(0 < lost && lost < usize::from(SLOTS), "{lost} slots were lost");
    log.ok(join("a", 2));
    log.sync();
    assert_eq!(log.layouts(), ["ab"]);
}

fn join_with_version(name: &str, version: u8) -> MembershipCommand {
    join_of(name, u64::from(version), version)
}

/// Tests rule version-overlap (W2): a later wire version is used once every member supports it.
/// After that, processes that do not support it cannot join.
#[test]
fn the_wire_version_is_raised_once_all_members_support_it() {
    let mut log = Log::new();
    let begin = |protocol| MembershipCommand::Begin { generation: 1, copies: copies(2), protocol };
    log.ok(begin(3));
    log.ok(join_with_version("a", 4));
    log.ok(join_with_version("b", 3));
    log.ok(join_with_version("c", 5));
    assert_eq!(log.view().protocol, 3);
    let raise = |version| MembershipCommand::SetProtocol { version };
    log.refuses(raise(4), CommandError::VersionUnsupported(vec!["b".into()]));
    log.refuses(raise(5), CommandError::VersionUnsupported(vec!["a".into(), "b".into()]));
    log.refuses(raise(3), CommandError::NoChange);
    log.ok(join_with_version("b", 4));
    log.ok(raise(4));
    assert_eq!(log.view().protocol, 4);
    log.refuses(raise(3), CommandError::Stale);
    log.refuses(join_with_version("d", 3), CommandError::VersionTooOld(4));
    log.refuses(join_with_version("b", 3), CommandError::VersionTooOld(4));
    log.ok(join_with_version("d", 9));
    log.ok(recover(2, [log.incarnation("a")]));
    assert_eq!(log.view().protocol, 4, "recovery keeps the wire version");
}

/// Tests rule wait-for-absent (V13): the view lists a removed process as absent until it, or
/// another process of its name, joins.
#[test]
fn a_removed_process_is_absent_until_its_name_joins() {
    let mut log = Log::of(&["a", "b", "c"], 0);
    let absent = |log: &Log| -> Vec<String> {
        log.view().absent.iter().map(|member| member.name.to_string()).collect()
    };
    for start in [1, 99] {
        log.ok(log.remove("c", true));
        assert_eq!(absent(&log), ["c"]);
        log.ok(join("c", start));
        assert_eq!(absent(&log), [""; 0], "by process {start}");
        log.sync();
    }
    let leave = MembershipCommand::Leave { incarnation: log.incarnation("b") };
    log.ok(leave);
    assert_eq!(absent(&log), [""; 0], "a node that has handed over everything is not waited for");
}

/// Tests rule wait-for-absent (V13).
#[test]
fn bound_absent_max() {
    let mut log = Log::of(&["a"], 0);
    for number in 0..=ABSENT_MAX {
        let name = format!("m{number}");
        log.ok(join(&name, 1_000 + number as u64));
        log.ok(log.remove(&name, true));
    }
    let absent = &log.view().absent;
    assert_eq!((absent.len(), absent[0].name.to_string()), (ABSENT_MAX, "m1".to_owned()));
}
