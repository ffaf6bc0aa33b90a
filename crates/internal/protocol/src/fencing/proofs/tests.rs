//! One node at a time: whom it reaches, and which tokens its visitors bring.

use session::HybridTime;

use super::*;
use crate::fixtures::NOW;
use crate::limits::TICK_MS;

/// A node with its clock.
struct TestNode {
    withdrawal: Withdrawal,
    reach: Reach,
    now: Time,
    sessions: u128,
}

/// The last write in a token, and the side that has signed it.
#[derive(Clone, Copy)]
struct Token {
    writer: u64,
    written: Time,
    side: Option<Side>,
}

fn reach(processes: &[u64], expected: usize) -> Reach {
    Reach { processes: processes.iter().copied().map(Incarnation).collect(), expected }
}

impl TestNode {
    fn start(processes: &[u64], expected: usize) -> Self {
        let reach = reach(processes, expected);
        let mut node = Self { withdrawal: Withdrawal::default(), reach, now: NOW, sessions: 0 };
        node.wait(TICK_MS);
        node
    }

    /// These members of a healthy cluster have just settled as a side.
    fn split(processes: &[u64], members: u64) -> Self {
        let mut node = Self::start(&Vec::from_iter(1..=members), members as usize);
        node.shrink(processes);
        node
    }

    fn shrink(&mut self, processes: &[u64]) {
        self.reach = reach(processes, self.reach.expected);
        self.wait(SETTLE_MS + 2 * TICK_MS);
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now = self.now.plus(TICK_MS);
            self.withdrawal.handle_tick(self.reach.clone(), self.now);
        }
    }

    /// The token of a write on this node.
    fn write(&self) -> Token {
        let writer = self.reach.processes.first().unwrap().0;
        Token { writer, written: self.now, side: self.withdrawal.side_for_tokens(self.now) }
    }

    /// The token of a write, now, on a node that misses nobody.
    const fn plain_write_of(&self, writer: u64) -> Token {
        Token { writer, written: self.now, side: None }
    }

    fn note(&mut self, session: u128, token: Token) {
        let write = Timestamp {
            hlc: HybridTime::at(token.written),
            incarnation: Incarnation(token.writer),
        };
        let key = SessionKey(session.to_be_bytes());
        self.withdrawal.handle_visitor(key, &write.into(), token.side, self.now);
    }

    /// This many new visitors come with this token. Returns whether the node is withdrawn then.
    fn visit(&mut self, visitors: usize, token: Token) -> bool {
        for _ in 0..visitors {
            self.sessions += 1;
            self.note(self.sessions, token);
        }
        self.wait(TICK_MS);
        self.withdrawal.is_withdrawn()
    }

    fn withdraws_for(&mut self, token: Token) -> bool {
        self.visit(PROOFS_MIN, token)
    }

    fn may_lack_sessions(&self) -> bool {
        self.withdrawal.may_lack_sessions(self.now)
    }
}

/// Node 3 has just withdrawn for nodes 1 and 2.
fn withdrawn() -> TestNode {
    let mut node = TestNode::split(&[3], 3);
    assert!(node.withdraws_for(TestNode::split(&[1, 2], 3).write()));
    node
}

/// Tests rule sides-have-one-order (G12).
#[test]
fn of_two_sides_exactly_the_lower_one_withdraws() {
    let splits: [(&[u64], &[u64], u64); 5] = [
        (&[2, 3], &[1], 3),
        (&[1], &[2], 2),
        (&[1, 4], &[2, 3], 4),
        (&[4, 5], &[1], 5),
        (&[2], &[3], 3),
    ];
    for (higher, lower, members) in splits {
        let mut higher = TestNode::split(higher, members);
        let mut lower = TestNode::split(lower, members);
        let tokens = [higher.write(), lower.write()];
        assert!(!higher.withdraws_for(tokens[1]), "{:?}", higher.reach);
        assert!(lower.withdraws_for(tokens[0]), "{:?}", lower.reach);
    }
}

#[test]
fn a_new_cluster_loses_a_tie_and_waits_for_a_proof() {
    let mut new = TestNode::start(&[1], 2);
    assert!(new.may_lack_sessions());
    let mut old = TestNode::split(&[2], 2);
    old.wait(NOTICE_MS);
    new.wait(old.now.since(new.now));
    assert!(!old.withdraws_for(new.write()));
    assert!(new.withdraws_for(old.write()));
}

#[test]
fn a_new_cluster_also_loses_against_a_node_that_has_withdrawn_before() {
    let mut old = TestNode::split(&[2], 2);
    assert!(old.withdraws_for(TestNode::split(&[1], 2).write()));
    old.wait(WITHDRAWN_MS);
    let mut new = TestNode::start(&[0], 2);
    new.wait(old.now.since(new.now));
    assert!(!old.withdraws_for(new.write()));
    assert!(new.withdraws_for(old.write()));
}

#[test]
fn half_of_a_cluster_does_not_withdraw_for_a_founder_that_misses_nobody() {
    let mut old = TestNode::split(&[2], 2);
    old.wait(2 * NOTICE_MS);
    assert!(!old.withdraws_for(old.plain_write_of(9)));
}

#[test]
fn a_new_cluster_withdraws_only_for_writes_after_its_founding() {
    let mut new = TestNode::start(&[9], 2);
    let last_of_a_stopped_cluster = new.plain_write_of(1);
    assert!(!new.visit(VISITORS_MAX, last_of_a_stopped_cluster));
    assert!(new.withdraws_for(new.plain_write_of(1)));
}

#[test]
fn a_node_that_misses_nobody_or_has_a_majority_never_withdraws() {
    for mut node in [TestNode::start(&[9], 1), TestNode::split(&[1, 2], 3)] {
        assert!(!node.may_lack_sessions());
        node.wait(NOTICE_MS);
        assert_eq!(node.write().side, None);
        assert!(!node.visit(VISITORS_MAX, node.plain_write_of(3)));
    }
}

#[test]
fn the_last_tokens_of_a_crashed_side_are_no_proof() {
    let mut survivor = TestNode::split(&[1, 3], 3);
    let last = TestNode::split(&[1, 3], 3).write();
    survivor.shrink(&[3]);
    assert!(!survivor.visit(VISITORS_MAX, last));
    assert!(!survivor.may_lack_sessions());
}

#[test]
fn bound_settle_ms() {
    let mut node = TestNode::start(&[1, 2, 3], 3);
    node.reach = reach(&[1, 2], 3);
    node.wait(SETTLE_MS);
    assert_eq!(node.write().side, None, "it may be about to suspect node 2 too");
    node.wait(TICK_MS);
    assert_eq!(node.write().side.unwrap().standing, SideStanding::Majority);
}

/// Tests rule sides-have-one-order (G12).
#[test]
fn bound_notice_ms() {
    let counts_this_side = TestNode::split(&[1, 2, 4], 4).write().side;
    let mut lasting = TestNode::split(&[1, 2], 4);
    lasting.wait(NOTICE_MS);
    let may_withdraw_for_plain_tokens = lasting.write().side;
    for (own, side) in [
        (&[3][..], None),
        (&[3, 4][..], counts_this_side),
        (&[3][..], may_withdraw_for_plain_tokens),
    ] {
        let mut node = TestNode::split(own, 4);
        node.wait(NOTICE_MS - TICK_MS);
        assert!(!node.withdraws_for(Token { side, ..node.plain_write_of(1) }), "{side:?}");
        assert!(node.withdraws_for(Token { side, ..node.plain_write_of(1) }), "{side:?}");
    }
}

/// Tests rule sides-have-one-order (G12).
#[test]
fn two_cuts_in_a_row_do_not_withdraw_both_sides() {
    let mut first = TestNode::split(&[1], 3);
    let mut second = TestNode::split(&[2, 3], 3);
    let as_majority = second.write();
    second.shrink(&[2]);
    first.wait(second.now.since(first.now));
    let of_first = first.write();
    assert!(first.withdraws_for(as_majority));
    assert!(!second.withdraws_for(of_first));
}

#[test]
fn bound_proof_age_ms_max() {
    for (age_ms, withdraws) in [(PROOF_AGE_MS_MAX, true), (PROOF_AGE_MS_MAX + TICK_MS, false)] {
        let mut node = TestNode::split(&[3], 3);
        let token = TestNode::split(&[1, 2], 3).write();
        node.wait(age_ms - TICK_MS);
        assert_eq!(node.withdraws_for(token), withdraws);
        assert!(node.may_lack_sessions(), "an older proof still keeps users signed in");
    }
}

#[test]
fn bound_proofs_min() {
    let mut node = TestNode::split(&[3], 3);
    let copied = TestNode::split(&[1, 2], 3).write();
    for _ in 0..VISITORS_MAX {
        node.note(0, copied);
    }
    assert!(!node.visit(0, copied));
    assert!(node.visit(PROOFS_MIN - 1, copied));
}

#[test]
fn bound_foreign_percent_min_and_visitors_max() {
    let mut node = TestNode::split(&[3], 3);
    let foreign = TestNode::split(&[1, 2], 3).write();
    let before_the_split = Token { written: NOW.minus(60_000), ..node.plain_write_of(1) };
    node.visit(VISITORS_MAX, before_the_split);
    node.visit(VISITORS_MAX / 2, node.write());
    assert_eq!(node.withdrawal.latest_visitors.len(), VISITORS_MAX);
    assert!(!node.visit(VISITORS_MAX * FOREIGN_PERCENT_MIN / 100 - 1, foreign));
    assert!(node.visit(1, foreign));
}

#[test]
fn bound_load_factor_max() {
    for (members, withdraws) in [(2 * LOAD_FACTOR_MAX, true), (2 * LOAD_FACTOR_MAX + 1, false)] {
        let other = TestNode::split(&[1, 2], members as u64).write();
        assert_eq!(TestNode::split(&[3], members as u64).withdraws_for(other), withdraws);
    }
}

#[test]
fn the_last_writes_of_a_crashed_node_are_no_proof_for_a_clock_that_is_behind() {
    let mut node = TestNode::start(&[9], 2);
    let last = Token { written: node.now.plus(60_000), ..node.plain_write_of(1) };
    node.visit(1, Token { written: last.written.minus(5_000), ..last });
    node.wait(60_000);
    assert!(!node.visit(VISITORS_MAX, last));
}

/// Tests rule withdraw-on-proof (G13).
#[test]
fn bound_withdrawn_ms_and_probation_ms() {
    let mut node = withdrawn();
    node.wait(WITHDRAWN_MS / 2);
    assert!(node.visit(1, node.plain_write_of(1)), "one more proof starts the time again");
    node.wait(WITHDRAWN_MS - 2 * TICK_MS);
    assert!(node.withdrawal.is_withdrawn());
    node.wait(TICK_MS);
    assert!(!node.withdrawal.is_withdrawn());
    for _ in 0..PROBATION_MS / TICK_MS {
        assert!(node.may_lack_sessions());
        node.visit(1, node.write());
    }
    assert!(!node.may_lack_sessions());
}

/// Tests rule withdraw-on-proof (G13).
#[test]
fn a_node_that_a_slow_balancer_takes_back_still_waits_for_a_proof() {
    let mut returned = withdrawn();
    returned.wait(WITHDRAWN_MS);
    for mut node in [returned, TestNode::start(&[3], 3)] {
        let old_login = node.plain_write_of(1);
        node.wait(150_000);
        assert!(!node.visit(1, old_login));
        assert!(node.may_lack_sessions(), "the first visitor is not signed out");
        node.wait(PROBATION_MS / 2);
        assert!(node.may_lack_sessions());
        assert!(node.withdraws_for(node.plain_write_of(1)));
    }
}

#[test]
fn bound_probation_ms_max() {
    let mut node = TestNode::start(&[3], 3);
    node.wait(PROBATION_MS_MAX - TICK_MS);
    assert!(node.may_lack_sessions());
    node.visit(1, node.write());
    assert!(!node.may_lack_sessions());
}

#[test]
fn a_node_returns_at_once_when_the_sides_meet() {
    let mut node = withdrawn();
    node.reach = reach(&[1, 2, 4], 3);
    node.wait(TICK_MS);
    assert!(!node.withdrawal.is_withdrawn() && !node.may_lack_sessions());
    assert_eq!(node.write().side, None);
}

#[test]
fn a_node_also_returns_if_the_sides_together_have_no_majority() {
    let mut node = TestNode::split(&[3], 6);
    assert!(node.withdraws_for(TestNode::split(&[1, 2], 6).write()));
    node.reach = reach(&[1, 2, 7], 6);
    node.wait(SETTLE_MS + 2 * TICK_MS);
    assert!(!node.withdrawal.is_withdrawn());
}

#[test]
fn a_node_that_has_withdrawn_does_so_again_even_if_its_seeds_drop_the_others() {
    let mut node = withdrawn();
    node.reach.expected = 1;
    node.wait(WITHDRAWN_MS);
    assert!(!node.withdrawal.is_withdrawn());
    assert!(node.withdraws_for(node.plain_write_of(1)));
}

#[test]
fn a_side_that_has_withdrawn_loses_against_what_is_left_of_the_higher_one() {
    let mut lower = TestNode::split(&[1], 3);
    let mut higher = TestNode::split(&[2, 3], 3);
    assert!(lower.withdraws_for(higher.write()));
    higher.shrink(&[3]);
    higher.wait(WITHDRAWN_MS);
    lower.wait(higher.now.since(lower.now));
    assert!(!lower.withdrawal.is_withdrawn());
    assert!(!higher.withdraws_for(lower.write()));
    assert!(lower.withdraws_for(higher.write()));
}

#[test]
fn a_node_signs_no_side_and_stays_while_an_earlier_release_may_need_its_tokens() {
    let mut node = TestNode::start(&[1, 2], 2);
    node.withdrawal.handle_dissent(node.now);
    node.shrink(&[2]);
    node.wait(RETURN_WITHIN_MS - 1_000);
    assert_eq!(node.write().side, None);
    assert!(!node.withdraws_for(node.plain_write_of(1)));
    node.wait(2_000);
    assert!(node.write().side.is_some());
}

/// Tests rule sides-have-one-order (G12).
#[test]
fn the_tokens_of_a_stopping_node_are_no_proof_but_those_of_its_side_are() {
    for (higher, members, wait_ms) in [(&[1][..], 2, 0), (&[1, 2], 3, 0), (&[1, 2], 3, NOTICE_MS)] {
        let mut nodes = [higher, higher, &[members]].map(|side| TestNode::split(side, members));
        nodes.iter_mut().for_each(|node| node.wait(wait_ms + TICK_MS));
        let [mut stopping, staying, mut lower] = nodes;
        stopping.withdrawal.handle_stop();
        assert!(!lower.visit(VISITORS_MAX, stopping.write()), "{higher:?}");
        assert!(lower.withdraws_for(staying.write()), "{higher:?}");
    }
}

#[test]
fn a_stopping_node_that_misses_nobody_names_no_side() {
    let mut node = TestNode::start(&[1, 2], 2);
    node.withdrawal.handle_stop();
    node.wait(TICK_MS);
    assert_eq!(node.write().side, None);
}

/// Tests rule sides-have-one-order (G12).
#[test]
fn bound_just_resumed_ms() {
    let mut last = TestNode::split(&[3], 3);
    let mut paused = TestNode::start(&[1, 2, 3], 3);
    paused.now = paused.now.plus(PAUSE_MS);
    assert_eq!(paused.write().side, None);
    paused.now = paused.now.plus(1);
    assert_eq!(paused.write().side, Some(EMPTY_SIDE), "even before its first tick");
    paused.now = paused.now.plus(2 * NOTICE_MS);
    paused.wait(JUST_RESUMED_MS);
    last.wait(paused.now.since(last.now));
    assert!(!last.visit(VISITORS_MAX, paused.write()));
    paused.wait(TICK_MS);
    assert!(last.withdraws_for(paused.write()));
}

#[test]
fn a_node_that_stops_or_resumes_names_no_side_while_a_peer_dissents() {
    let mut node = TestNode::split(&[1], 2);
    node.withdrawal.handle_dissent(node.now);
    node.withdrawal.handle_stop();
    assert_eq!(node.write().side, None);
    node.now = node.now.plus(2 * RETURN_WITHIN_MS);
    assert_eq!(node.write().side, None);
    node.wait(TICK_MS);
    assert_eq!(node.write().side, None);
}

/// Node 2 has just withdrawn for node 1.
fn withdrawn_for_one_node() -> (TestNode, TestNode) {
    let higher = TestNode::split(&[1], 2);
    let mut node = TestNode::split(&[2], 2);
    assert!(node.withdraws_for(higher.write()));
    (node, higher)
}

/// Tests rule withdraw-on-proof (G13).
#[test]
fn bound_short_withdrawn_ms() {
    let (mut node, mut higher) = withdrawn_for_one_node();
    node.wait(SHORT_WITHDRAWN_MS - 2 * TICK_MS);
    assert!(node.withdrawal.is_withdrawn());
    node.wait(TICK_MS);
    assert!(!node.withdrawal.is_withdrawn() && node.may_lack_sessions());

    higher.wait(node.now.since(higher.now));
    assert!(node.withdraws_for(higher.write()));
    node.wait(WITHDRAWN_MS - 2 * TICK_MS);
    assert!(node.withdrawal.is_withdrawn(), "only the first one is short");
}

#[test]
fn the_first_withdrawal_of_the_next_split_is_short_again() {
    let (mut node, _) = withdrawn_for_one_node();
    node.wait(SHORT_WITHDRAWN_MS);
    node.reach = reach(&[1, 2], 2);
    node.wait(2 * NOTICE_MS);
    node.shrink(&[2]);
    let token = Token { written: node.now, ..TestNode::split(&[1], 2).write() };
    assert!(node.withdraws_for(token));
    node.wait(SHORT_WITHDRAWN_MS);
    assert!(!node.withdrawal.is_withdrawn());
}

#[test]
fn a_proof_without_a_side_or_of_two_nodes_makes_a_first_withdrawal_long() {
    for side in [None, TestNode::split(&[1, 2], 3).write().side] {
        let mut node = TestNode::split(&[3], 3);
        node.wait(NOTICE_MS + TICK_MS);
        let of_one_node = Token { written: node.now, ..TestNode::split(&[1], 3).write() };
        node.visit(1, Token { side, ..of_one_node });
        assert!(node.withdraws_for(of_one_node));
        node.wait(WITHDRAWN_MS - 3 * TICK_MS);
        assert!(node.withdrawal.is_withdrawn(), "{side:?}");
    }
}

#[test]
fn the_last_writes_of_a_side_that_has_died_during_a_withdrawal_start_no_other() {
    let (mut node, mut higher) = withdrawn_for_one_node();
    higher.wait(SHORT_WITHDRAWN_MS - 1_000);
    node.wait(SHORT_WITHDRAWN_MS);
    assert!(!node.visit(VISITORS_MAX, higher.write()));
}

/// Tests rule withdraw-on-proof (G13).
#[test]
fn an_operator_ends_a_withdrawal_unless_the_other_side_writes_again() {
    let mut node = withdrawn();
    node.wait(NOTICE_MS);
    let last = node.plain_write_of(1);
    node.wait(1_000);
    node.reach.expected = 1;
    node.withdrawal.handle_others_gone(node.now);
    assert!(!node.visit(VISITORS_MAX, last));
    assert!(node.withdraws_for(node.plain_write_of(1)));
}
