//! Tests rules remove-confirmed-failures (D5) and flapping-quarantine (D6).

use proptest::prelude::*;
use protocol::Copies;

use super::*;

const POLICY: RemovalPolicy = RemovalPolicy {
    settle_ms: 2_000,
    report_ms_max: 2_000,
    heal_ms: 6_000,
    generation_grace_ms: 10_000,
    window_ms: 30_000,
    quarantine_ms_min: 10_000,
    quarantine_ms_max: 600_000,
    forget_ms: 600_000,
    life_ms_min: 30_000,
};

/// Interval of the leader's decisions.
const CHECK_INTERVAL_MS: u64 = 250;

fn member(incarnation: u64, zone: &str) -> Member {
    let name = MemberName::from(&*format!("n{incarnation}"));
    Member {
        incarnation: Some(Incarnation(incarnation)),
        zone: zone.into(),
        ..Member::without_process(name)
    }
}

fn view(epoch: u64, members: Vec<Member>) -> View {
    View { generation: 1, epoch, members, ..View::fixed([], Copies::All) }
}

/// Members 1, 2, … in these zones.
fn view_of(zones: &[&str]) -> View {
    view(1, (1..).zip(zones).map(|(incarnation, zone)| member(incarnation, zone)).collect())
}

fn incarnations(incarnations: &[u64]) -> BTreeSet<Incarnation> {
    incarnations.iter().map(|incarnation| Incarnation(*incarnation)).collect()
}

/// Reporters and the members that they suspect.
type Reports<'a> = &'a [(u64, &'a [u64])];

/// Repeats these reports, with member 1 as leader. Returns the time and member of each removal.
fn run(
    suspects: &mut SuspectTracker,
    view: &View,
    reports: Reports<'_>,
    from_ms: u64,
    until_ms: u64,
) -> Vec<(u64, u64)> {
    let mut removed = Vec::new();
    for now_ms in (from_ms..=until_ms).step_by(CHECK_INTERVAL_MS as usize) {
        for (reporter, list) in reports {
            suspects.handle_report(Incarnation(*reporter), incarnations(list), now_ms);
        }
        for incarnation in suspects.decide(view, Incarnation(1), 1, now_ms) {
            if !removed.iter().any(|(_, known)| *known == incarnation.0) {
                removed.push((now_ms, incarnation.0));
            }
        }
    }
    removed
}

/// The members removed within ten seconds of the same reports.
fn removed(zones: &[&str], reports: Reports<'_>) -> Vec<u64> {
    let view = view_of(zones);
    let removals = run(&mut fresh(&view), &view, reports, 0, 10_000);
    let mut removed: Vec<u64> = removals.into_iter().map(|(_, incarnation)| incarnation).collect();
    removed.sort_unstable();
    removed
}

#[test]
fn removal_table() {
    let five = &["z"; 5][..];
    let zones = &["x", "x", "x", "y", "y"][..];
    let alone = &["x", "x", "x", "x", "y"][..];
    let cases: &[(&str, &[&str], Reports<'_>, &[u64])] = &[
        ("no suspects", five, &[(1, &[]), (2, &[])], &[]),
        ("a report of the leader suffices", five, &[(1, &[3])], &[3]),
        ("one report of another member does not", five, &[(2, &[3])], &[]),
        ("two reports of others suffice", five, &[(2, &[3]), (4, &[3])], &[3]),
        ("several are removed together", five, &[(1, &[3]), (2, &[3, 5]), (4, &[5])], &[3, 5]),
        ("two reports from one zone do not suffice", zones, &[(2, &[4]), (3, &[4])], &[]),
        ("two reports from two zones suffice", zones, &[(2, &[4]), (5, &[4])], &[4]),
        ("all others are in one zone: two reports suffice", alone, &[(2, &[5]), (3, &[5])], &[5]),
        ("the leader stays", five, &[(2, &[1]), (3, &[1]), (4, &[1])], &[]),
        ("mutual suspicion: the later one", five, &[(2, &[3]), (3, &[2])], &[3]),
        (
            "mutual suspicion: the one with more reports",
            five,
            &[(2, &[3]), (3, &[2]), (4, &[2]), (5, &[])],
            &[2],
        ),
        ("mutual suspicion with the leader", five, &[(1, &[2]), (2, &[1])], &[2]),
        (
            "two pairs suspect each other: one pair",
            five,
            &[(2, &[4, 5]), (3, &[4, 5]), (4, &[2, 3]), (5, &[2, 3])],
            &[4, 5],
        ),
        ("two pairs in two zones", zones, &[(2, &[4]), (3, &[4]), (4, &[2, 3])], &[4]),
        ("reports of a failed member are ignored", five, &[(1, &[4]), (4, &[2]), (5, &[])], &[4]),
        (
            "reports by and about other nodes are ignored",
            five,
            &[(8, &[3]), (9, &[3]), (2, &[7]), (3, &[7])],
            &[],
        ),
        ("two members: the other one", &["z"; 2], &[(1, &[2])], &[2]),
        ("three members: not both others", &["z"; 3], &[(1, &[2, 3])], &[]),
        ("half of four is not a minority", &["z"; 4], &[(1, &[3, 4])], &[]),
        ("two of five are a minority", five, &[(1, &[4, 5])], &[4, 5]),
        ("three of five are not a minority", five, &[(1, &[3, 4, 5])], &[]),
        ("a single member", &["z"], &[(1, &[1])], &[]),
    ];
    for (what, zones, reports, expected) in cases {
        assert_eq!(removed(zones, reports), *expected, "{what}");
    }
}

fn fresh(view: &View) -> SuspectTracker {
    let mut suspects = SuspectTracker::new(POLICY);
    suspects.handle_view(view, 0);
    suspects
}

#[test]
fn bound_settle_ms() {
    let view = view_of(&["z"; 5]);
    let mut suspects = fresh(&view);
    assert_eq!(run(&mut suspects, &view, &[(1, &[3])], 0, 1_750), []);
    assert_eq!(run(&mut suspects, &view, &[(1, &[])], 1_800, 1_800), [], "it answers again");
    let again = run(&mut suspects, &view, &[(1, &[3])], 2_000, 9_000);
    assert_eq!(again, [(2_000 + POLICY.settle_ms, 3)]);
}

/// A single report never removes a member, however often the leader decides.
#[test]
fn bound_report_ms() {
    let view = view_of(&["z"; 5]);
    // A longer validity would allow that, so it is capped at the settle time.
    for report_ms_max in [POLICY.report_ms_max, 60_000] {
        let mut suspects = SuspectTracker::new(RemovalPolicy { report_ms_max, ..POLICY });
        suspects.handle_view(&view, 0);
        for reporter in [2, 4] {
            suspects.handle_report(Incarnation(reporter), incarnations(&[3]), 0);
        }
        assert_eq!(run(&mut suspects, &view, &[], 0, 59_000), []);
    }
}

#[test]
fn a_later_report_replaces_the_one_before() {
    let view = view_of(&["z"; 5]);
    let mut suspects = fresh(&view);
    let mut at = |now_ms, two: &[u64]| {
        suspects.handle_report(Incarnation(2), incarnations(two), now_ms);
        suspects.handle_report(Incarnation(4), incarnations(&[3]), now_ms);
        suspects.decide(&view, Incarnation(1), 1, now_ms)
    };
    assert_eq!(at(0, &[3]), []);
    assert_eq!(at(1_000, &[]), []);
    assert_eq!(at(2_000, &[3]), []);
    assert_eq!(at(3_000, &[3]), []);
    assert_eq!(at(4_000, &[3]), [Incarnation(3)]);
}

#[test]
fn a_new_term_starts_without_suspicions() {
    let view = view_of(&["z"; 5]);
    let mut suspects = fresh(&view);
    let mut at = |now_ms, term, own: &[u64], others: &[u64]| {
        suspects.handle_report(Incarnation(1), incarnations(own), now_ms);
        for reporter in others {
            suspects.handle_report(Incarnation(*reporter), incarnations(&[3]), now_ms);
        }
        suspects.decide(&view, Incarnation(1), term, now_ms)
    };
    assert_eq!(at(0, 1, &[3], &[]), []);
    assert_eq!(at(1_000, 2, &[3], &[2, 4]), [], "another voter led in between");
    assert_eq!(at(2_000, 2, &[3], &[]), []);
    assert_eq!(at(3_000, 2, &[3], &[]), [Incarnation(3)]);
    // Reports from before a new term do not count; the members must repeat them.
    assert_eq!(at(4_000, 2, &[], &[2, 4]), [Incarnation(3)], "it is still in the view");
    assert_eq!(at(4_100, 3, &[], &[]), []);
    assert_eq!(at(5_000, 3, &[], &[2, 4]), []);
    assert_eq!(at(6_500, 3, &[], &[2, 4]), []);
    assert_eq!(at(7_000, 3, &[], &[2, 4]), [Incarnation(3)]);
}

/// A suspended leader does not know what happened in the meantime.
#[test]
fn a_pause_of_the_leader_interrupts_a_suspicion() {
    let view = view_of(&["z"; 5]);
    let mut suspects = fresh(&view);
    let mut at = |now_ms| {
        suspects.handle_report(Incarnation(1), incarnations(&[3]), now_ms);
        suspects.decide(&view, Incarnation(1), 1, now_ms)
    };
    assert_eq!(at(0), []);
    assert_eq!(at(5_000), []);
    assert_eq!(at(6_000), []);
    assert_eq!(at(7_000), [Incarnation(3)]);
}

/// The next view, without these members.
fn without(before: &View, gone: &[u64]) -> View {
    let gone = incarnations(gone);
    let mut view = before.clone();
    view.epoch += 1;
    view.members.retain(|member| !gone.contains(&member.incarnation.unwrap()));
    view
}

#[test]
fn bound_window_ms() {
    let five = view_of(&["z"; 5]);
    let mut suspects = fresh(&five);
    let first = run(&mut suspects, &five, &[(1, &[4, 5])], 0, 2_250);
    assert_eq!(first, [(2_000, 4), (2_000, 5)], "two of five");
    let three = without(&five, &[4, 5]);
    let second = run(&mut suspects, &three, &[(1, &[3])], 2_500, 40_000);
    let last_proposed_ms = 2_250;
    assert_eq!(second, [(last_proposed_ms + POLICY.window_ms, 3)], "a third in the next window");
}

/// In a partition, members are suspected one after another.
#[test]
fn half_of_the_members_is_not_removed_even_if_they_fail_one_by_one() {
    let view = view_of(&["z"; 6]);
    let mut suspects = fresh(&view);
    assert_eq!(run(&mut suspects, &view, &[(1, &[4])], 0, 500), []);
    assert_eq!(run(&mut suspects, &view, &[(1, &[4, 5])], 750, 1_000), []);
    assert_eq!(run(&mut suspects, &view, &[(1, &[4, 5, 6])], 1_250, 90_000), []);
    // One is back: the others are now a minority, but may also come back soon.
    let rest = run(&mut suspects, &view, &[(1, &[5, 6])], 90_250, 96_000);
    assert_eq!(rest, [(96_000, 5), (96_000, 6)]);
}

/// After a partition, connections recover one after another.
#[test]
fn bound_heal_ms() {
    let view = view_of(&["z"; 4]);
    let mut suspects = fresh(&view);
    assert!(
        run(&mut suspects, &view, &[(1, &[3, 4])], 0, 10_000).is_empty(),
        "half of the members is not removed"
    );
    let healing = run(&mut suspects, &view, &[(1, &[4]), (3, &[])], 10_250, 15_750);
    assert!(healing.is_empty(), "no member is removed within heal_ms");
    let later = run(&mut suspects, &view, &[(1, &[4]), (3, &[])], 16_000, 16_250);
    assert_eq!(later, [(16_000, 4)], "removed later");
}

/// A new leader counts the removals of its predecessor, but not members that left.
#[test]
fn removals_of_an_earlier_leader_count() {
    let seven = view_of(&["z"; 7]);
    let mut suspects = fresh(&seven);
    suspects.handle_view(&without(&seven, &[5, 6]), 1_000);
    let five = without(&without(&seven, &[5, 6]), &[]);
    let one_more = run(&mut suspects, &five, &[(1, &[3, 4])], 1_250, 9_000);
    assert_eq!(one_more, [(3_250, 3)], "three of seven");
    let mut draining = seven.clone();
    draining.members[5].leaving = true;
    let mut suspects = fresh(&draining);
    let five = without(&draining, &[5, 6]);
    suspects.handle_view(&five, 1_000);
    assert_eq!(run(&mut suspects, &five, &[(1, &[3, 4])], 1_250, 9_000).len(), 2, "one has left");
}

#[test]
fn a_recovered_cluster_forgets_earlier_removals_and_waits_for_its_members() {
    let five = view_of(&["z"; 5]);
    let mut suspects = fresh(&five);
    let mut recovered = without(&five, &[4, 5]);
    recovered.generation = 2;
    suspects.handle_view(&recovered, 1_000);
    suspects.handle_view(&five, 1_100);
    assert_eq!(run(&mut suspects, &recovered, &[(1, &[2])], 1_250, 12_000), [(11_000, 2)]);
    assert_eq!(suspects.wait_to_join(&"n4".into(), 12_000), None);
}

/// Tests rule recover-without-leader (G2).
#[test]
fn a_leader_knows_how_long_it_cannot_remove_failed_members() {
    let view = view_of(&["z"; 4]);
    let mut suspects = fresh(&view);
    assert!(run(&mut suspects, &view, &[(1, &[3, 4])], 0, 10_000).is_empty());
    let suspected = [Incarnation(3), Incarnation(4)].into();
    assert_eq!(suspects.blocked_ms(&suspected), 10_000);
    assert_eq!(suspects.blocked_ms(&[].into()), 0, "only other members suspect them");
    run(&mut suspects, &view, &[(1, &[])], 10_250, 10_250);
    assert_eq!(suspects.blocked_ms(&suspected), 0);
}

/// Tests rule remove-confirmed-failures (D5): reports use memory only for members.
#[test]
fn bound_reports() {
    let view = view_of(&["z"; 3]);
    let mut suspects = fresh(&view);
    for reporter in 0..10_000 {
        suspects.handle_report(Incarnation(reporter), (0..100).map(Incarnation).collect(), 5);
    }
    assert_eq!(suspects.reports.len(), 3);
    assert!(suspects.reports.values().all(|report| report.suspects.len() == 3));
    suspects.handle_view(&without(&view, &[3]), 6);
    assert_eq!(suspects.reports.len(), 2);
    assert!(suspects.reports.values().all(|report| report.suspects.len() == 2));
}

/// A node that joins and is removed repeatedly.
struct FlappingNode {
    suspects: SuspectTracker,
    view: View,
    incarnation: u64,
}

impl FlappingNode {
    fn new() -> Self {
        let view = view_of(&["z"; 3]);
        Self { suspects: fresh(&view), view, incarnation: 3 }
    }

    fn change(&mut self, now_ms: u64, change: impl FnOnce(&mut Vec<Member>)) {
        self.view.epoch += 1;
        change(&mut self.view.members);
        self.suspects.handle_view(&self.view, now_ms);
    }

    fn gone(&mut self, now_ms: u64) {
        self.change(now_ms, |members| members.truncate(2));
    }

    fn joins(&mut self, now_ms: u64) {
        self.incarnation += 1;
        let next = Member { incarnation: Some(Incarnation(self.incarnation)), ..member(3, "z") };
        self.change(now_ms, |members| {
            members.truncate(2);
            members.push(next);
        });
    }

    fn wait_ms(&self, now_ms: u64) -> Option<u64> {
        self.suspects.wait_to_join(&"n3".into(), now_ms)
    }
}

#[test]
fn bound_quarantine_ms() {
    let mut node = FlappingNode::new();
    let mut now_ms = 1_000;
    let mut waits = Vec::new();
    for _ in 0..10 {
        node.gone(now_ms);
        let wait_ms = node.wait_ms(now_ms).unwrap_or(0);
        waits.push(wait_ms / 1_000);
        assert_eq!(node.wait_ms(now_ms + wait_ms), None);
        assert!(wait_ms == 0 || node.wait_ms(now_ms + wait_ms - 1) == Some(1));
        now_ms += wait_ms;
        node.joins(now_ms);
        now_ms += 5_000;
    }
    assert_eq!(waits, [0, 10, 20, 40, 80, 160, 320, 600, 600, 600]);
    assert_eq!(node.wait_ms(0), node.wait_ms(now_ms), "the clock does not go back");
    assert_eq!(node.suspects.wait_to_join(&"n2".into(), now_ms), None);
}

#[test]
fn bound_forget_ms() {
    for (good_ms, wait) in [(POLICY.forget_ms - 1, Some(20_000)), (POLICY.forget_ms, None)] {
        let mut node = FlappingNode::new();
        node.gone(1_000);
        node.joins(1_000);
        node.gone(2_000);
        node.joins(12_000);
        node.gone(12_000 + good_ms);
        assert_eq!(node.wait_ms(12_000 + good_ms), wait, "after {good_ms} ms");
    }
}

/// Tests rule flapping-quarantine (D6): a restart is not flapping; a crash soon after the start is.
#[test]
fn bound_life_ms() {
    for (life_ms, wait) in [(POLICY.life_ms_min, None), (POLICY.life_ms_min - 1, Some(20_000))] {
        let mut node = FlappingNode::new();
        for round in 1..5 {
            node.joins(round * life_ms);
        }
        assert_eq!(node.wait_ms(4 * life_ms), wait, "a lifetime of {life_ms} ms");
    }
}

#[test]
fn a_node_that_left_may_return_at_once() {
    let mut node = FlappingNode::new();
    // It was removed twice, and has returned with its sessions.
    for now_ms in [100, 200] {
        node.gone(now_ms);
        node.joins(now_ms);
    }
    assert!(node.wait_ms(1_100).is_some());
    for round in 1..9 {
        node.change(round * 1_000, |members| members[2].leaving = true);
        node.gone(round * 1_000 + 100);
        assert_eq!(node.wait_ms(round * 1_000 + 100), None);
        node.joins(round * 1_000 + 200);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Report(u8, u8),
    Decide(bool),
    Join,
    Leave(u8),
    NextTerm,
    Time(i16),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let one = prop_oneof![
        20 => (any::<u8>(), any::<u8>()).prop_map(|(reporter, mask)| Step::Report(reporter, mask)),
        20 => any::<bool>().prop_map(Step::Decide),
        1 => Just(Step::Join),
        1 => any::<u8>().prop_map(Step::Leave),
        1 => Just(Step::NextTerm),
        20 => (-300_i16..1_500).prop_map(Step::Time),
    ];
    prop::collection::vec(one, 0..400)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Tests rules remove-confirmed-failures (D5) and flapping-quarantine (D6): for any reports and
    /// membership changes, the leader stays, only suspected members are removed, and only a
    /// minority within any window. No member is removed before the settle time.
    #[test]
    fn never_removes_the_leader_or_a_majority_within_a_window(
        zones in prop::collection::vec(0_u8..3, 1..9),
        steps in steps(),
    ) {
        let mut members: Vec<Member> =
            (1..).zip(&zones).map(|(incarnation, zone)| member(incarnation, &zone.to_string())).collect();
        let (mut epoch, mut term, mut clock, mut latest) = (1, 1, 100_000_u64, 100_000_u64);
        let mut suspects = SuspectTracker::new(POLICY);
        suspects.handle_view(&view(epoch, members.clone()), clock);
        // Time of each removal, and the number of members before it.
        let mut log: Vec<(u64, usize, usize)> = Vec::new();
        let mut first_named: BTreeMap<Incarnation, u64> = BTreeMap::new();
        for step in steps {
            let pick = |number: u8| members[usize::from(number) % members.len()].incarnation.unwrap();
            // The tracker uses the latest time of all calls.
            latest = match step {
                Step::Report(..) | Step::Decide(_) | Step::Leave(_) => latest.max(clock),
                Step::Join | Step::NextTerm | Step::Time(_) => latest,
            };
            match step {
                Step::Time(ms) => clock = clock.saturating_add_signed(i64::from(ms)),
                Step::Report(reporter, mask) => {
                    let bits = members.iter().enumerate().filter(|(n, _)| mask >> (n % 8) & 1 == 1);
                    let list: BTreeSet<Incarnation> = bits.filter_map(|(_, member)| member.incarnation).collect();
                    list.iter().for_each(|incarnation| { first_named.entry(*incarnation).or_insert(latest); });
                    suspects.handle_report(pick(reporter), list, clock);
                }
                Step::Decide(commits) => {
                    let leader = members[0].incarnation.unwrap();
                    let gone = suspects.decide(&view(epoch, members.clone()), leader, term, clock);
                    prop_assert!(!gone.contains(&leader));
                    for incarnation in gone.iter().filter(|_| commits) {
                        let present = members.len();
                        members.retain(|member| member.incarnation != Some(*incarnation));
                        prop_assert_eq!(present, members.len() + 1, "one member is removed");
                        prop_assert!(latest - first_named[incarnation] >= POLICY.settle_ms);
                        log.push((latest, present, 1));
                    }
                    epoch += u64::from(commits && !gone.is_empty());
                }
                Step::Join => {
                    epoch += 1;
                    members.push(member(epoch + 1_000, "0"));
                }
                Step::Leave(number) => {
                    let index = usize::from(number) % members.len();
                    epoch += 1;
                    members[index].leaving = index > 0;
                    suspects.handle_view(&view(epoch, members.clone()), clock);
                    epoch += 1;
                    members.retain(|member| !member.leaving);
                }
                Step::NextTerm => term += 1,
            }
        }
        for (from, present, _) in &log {
            let within = log.iter().filter(|(at, ..)| at >= from && at - from < POLICY.window_ms);
            let members_before = log.iter().find(|(at, ..)| at == from).unwrap().1;
            prop_assert!(within.count() <= minority(members_before), "of {}: {:?}", present, log);
        }
    }
}
