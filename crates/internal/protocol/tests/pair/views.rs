//! View changes: what a node may do before, during and after them, and that no data is lost.

use protocol::limits::REPAIR_INTERVAL_MS;
use protocol::{
    Ack, AckReport, Commit, CommitOutcome, MembershipCommand, Message, Node, OpenOutcome,
    UnavailableReason, View,
};
use session::{Edit, SessionKey, VersionVector};

use crate::support::membership::{SLOTS, copies};
use crate::support::{
    Net, envelope, is_deltas, is_forward, is_repair, is_replication, key, name, set,
};

pub(super) fn keys() -> impl Iterator<Item = SessionKey> {
    (0..SLOTS).map(key)
}

/// Creates a session in every slot at its first owner, and waits until all owners have it.
pub(super) fn fill(net: &mut Net) {
    for key in keys() {
        let first = net.owners(0, key)[0];
        net.create_with(first, key, vec![set("of", &first.to_string())]);
    }
    net.settle();
}

/// Number of running hosts that hold the session.
pub(super) fn holders(net: &Net, key: SessionKey) -> usize {
    (0..net.hosts.len()).filter(|host| net.runs(*host) && net.holds(*host, key)).count()
}

pub(super) fn is_authoritative_for_all(node: &Node) -> bool {
    keys().all(|key| node.is_authoritative_for(key))
}

fn deliver_view_to_all(net: &mut Net) {
    let running: Vec<usize> = (0..net.hosts.len()).filter(|host| net.runs(*host)).collect();
    net.deliver_view(&running);
}

/// Tests rules catch-up-before-switch (V7) and confirm-absence (N1).
#[test]
fn a_joining_node_is_not_authoritative_before_it_has_everything() {
    let mut net = Net::agreed(2, 0, 1);
    fill(&mut net);
    net.hold_views();
    net.lose(is_repair);
    net.join(2);
    deliver_view_to_all(&mut net);
    net.run_ms(500);
    assert!(
        keys().all(|key| !net.node(2).is_authoritative_for(key)),
        "c owns every slot but has not caught up"
    );
    assert!(matches!(net.open(2, key(3), None), OpenOutcome::Session { .. }), "c fetches it");
    let (c, edits) = (net.incarnation(2), net.edits(0, key(3), vec![set("register", "x")]));
    assert_eq!(net.commit(2, edits).version.get(c), None, "c does not stamp the write");
    assert!(net.hosts[2].synced.is_empty());
    net.lose_nothing();
    net.run_until("c has caught up", |net| !net.hosts[2].synced.is_empty());
    assert!(is_authoritative_for_all(net.node(2)));
    assert!(keys().all(|key| net.session(2, key).is_some()));
    net.calm();
    assert_eq!(net.register(2, key(3), "register"), "x");
}

/// Tests rule write-to-each-layout (V5): two owners have the write, but neither need be an owner
/// after the transition. The report shows whether the write reaches the next layout.
#[test]
fn copies_on_leaving_owners_are_not_reported() {
    for is_reached in [true, false] {
        let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
        net.hold_views();
        let c = net.incarnation(2);
        net.lose(move |e| e.to == c && is_replication(e));
        net.drain_member(0);
        deliver_view_to_all(&mut net);
        let ticket = net.ask_save(1, key, Ack::One, vec![set("register", "x")]);
        net.run_while_heard(2, 1, 500);
        assert_eq!(net.register(0, key, "register"), "x", "the leaving owner has the write");
        assert!(!net.hosts[1].committed.contains_key(&ticket), "a's ack is not enough");
        if is_reached {
            net.lose_nothing();
        }
        net.run_while_heard(2, 1, 700);
        let report = AckReport { asked: 1, got: u16::from(is_reached) };
        assert_eq!(net.done(1, ticket).report, report);
        assert_eq!(net.register(2, key, "register") == "x", is_reached);
    }
}

/// Tests rule acks-from-owners (V3): new owners get whole sessions, without waiting for a
/// comparison.
#[test]
fn a_pending_commit_reaches_new_owners() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.hold_views();
    let b = net.incarnation(1);
    net.lose(move |e| is_repair(e) || (e.to == b && is_deltas(e)));
    let ticket = net.ask_save(0, key, Ack::All, vec![set("register", "x")]);
    net.run_ms(50);
    net.resize(3);
    deliver_view_to_all(&mut net);
    net.run_ms(50);
    assert_eq!(net.register(2, key, "register"), "x", "the new owner has the write");
    assert!(!net.hosts[0].committed.contains_key(&ticket), "b has not acknowledged");
    net.lose(is_repair);
    net.run_ms(2_000);
    let asked = net.done(0, ticket).report.asked;
    assert_eq!(asked, 2, "the report uses the current layout");
}

/// Tests rule ack-after-adopting (V2): in the later view, there may be owners that lack the write.
#[test]
fn an_ack_from_a_later_epoch_counts_once_the_epoch_is_adopted() {
    let mut net = Net::agreed(3, 0, 0);
    net.create(0, key(1));
    net.settle();
    net.hold_views();
    net.drain_member(2);
    net.deliver_view(&[1]);
    let c = net.incarnation(2);
    net.lose(move |e| e.to == c && is_deltas(e));
    let ticket = net.ask_save(0, key(1), Ack::One, vec![set("register", "x")]);
    net.run_ms(200);
    assert_eq!(net.register(1, key(1), "register"), "x");
    assert!(!net.hosts[0].committed.contains_key(&ticket), "b may know owners that a does not");
    assert!(net.node(0).counters().fenced > 0);
    let epoch = net.view().epoch;
    assert_eq!(net.hosts[0].behind, [epoch], "a is told once to ask for the view");
    net.deliver_view(&[0]);
    assert!(net.hosts[0].committed.contains_key(&ticket));
    assert_eq!(net.done(0, ticket).report, AckReport { asked: 1, got: 1 });
}

/// Tests rule sealed-comparison (V6): a source that does not know the new owner yet does not send
/// it its writes.
#[test]
fn a_source_that_has_not_adopted_the_layout_does_not_count() {
    let mut net = Net::agreed(3, 1, 1);
    fill(&mut net);
    net.hold_views();
    net.resize(2);
    net.join(3);
    deliver_view_to_all(&mut net);
    net.report_first(3);
    assert_eq!(net.view().layouts.last().map(|layout| layout.members.len()), Some(4));
    net.deliver_view(&[1, 2, 3]);
    net.run_ms(5_000);
    assert!(net.hosts[3].synced.is_empty(), "a knows d as a member, and not as an owner");
    net.deliver_view(&[0]);
    net.run_until("d has caught up", |net| !net.hosts[3].synced.is_empty());
    let owned = |net: &Net, key| net.node(3).owns(key);
    assert!(keys().all(|key| !owned(&net, key) || net.session(3, key).is_some()));
    net.calm();
}

/// Tests rule catch-up-before-switch (V7): a new owner compares with every earlier owner that is
/// still a member.
#[test]
fn catching_up_waits_for_a_source_and_goes_on_when_it_is_removed() {
    let mut net = Net::agreed(3, 2, 1);
    fill(&mut net);
    net.cut(0, 3);
    net.join(3);
    net.run_ms(REPAIR_INTERVAL_MS);
    assert_eq!(net.view().layouts.len(), 2, "a may have data that b and c lack");
    let a = net.incarnation(0);
    net.crash(0);
    net.remove(a);
    assert_eq!(net.view().layouts.len(), 3);
    net.settle();
    assert!(net.view().losses.is_empty());
    assert!(keys().all(|key| holders(&net, key) == 2));
}

/// Tests rule catch-up-before-switch (V7): if all earlier owners are gone, one of the new ones may
/// have caught up.
#[test]
fn new_owners_ask_each_other_when_no_earlier_one_is_left() {
    let mut net = Net::agreed(4, 2, 0);
    fill(&mut net);
    net.hold_views();
    net.resize(1);
    net.drain_member(0);
    net.drain_member(1);
    net.resize(2);
    deliver_view_to_all(&mut net);
    net.report_first(4);
    let (a, b, d) = (net.incarnation(0), net.incarnation(1), net.incarnation(3));
    net.lose(move |e| e.from == d && matches!(e.message, Message::Root { .. }));
    deliver_view_to_all(&mut net);
    net.run_until("c has caught up", |net| !net.hosts[2].synced.is_empty());
    net.report(2);
    for incarnation in [a, b] {
        let host = net.host_of(incarnation).expect("the node is running");
        net.crash(host);
        net.decide(MembershipCommand::Remove { incarnation, accept_loss: false })
            .expect("c has everything");
    }
    net.deliver_view(&[2]);
    net.deliver_view(&[3]);
    net.run_ms(1_000);
    let denies = |key: &SessionKey| net.node(3).is_authoritative_for(*key) && !net.holds(3, *key);
    assert_eq!(keys().find(denies), None, "d is not authoritative for data that only c has");
    assert!(net.hosts[3].synced.is_empty());
    net.calm();
    assert!(keys().all(|key| holders(&net, key) == 2), "c had it, and now d has it");
}

/// Tests rules confirm-absence (N1), owners-write (N2) and fetch-without-keeping (N3), and promise
/// P11.
#[test]
fn a_non_owner_fetches_each_time_and_keeps_nothing() {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    net.log.clear();
    for _ in 0..2 {
        let OpenOutcome::Session { session, .. } = net.open(1, key, None) else {
            panic!("expected a live session")
        };
        assert_eq!(session.version, net.version(0, key));
    }
    assert_eq!(net.count(|e| matches!(e.message, Message::Fetch { .. })), 2);
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    let acked = net.commit(1, net.edits(0, key, vec![set("register", "x")]));
    assert!(acked.version.get(a).is_some() && acked.version.get(b).is_none());
    assert_eq!(net.count(is_forward), 1);
    net.run_ms(100);
    assert!(!net.holds(1, key) && !net.holds(2, key));
    assert_eq!(net.node(1).store().bytes() + net.node(2).store().bytes(), 0);
}

/// Opens a session that must cover `seen`. Returns the number of fetches.
fn fetches_to_open(net: &mut Net, host: usize, key: SessionKey, seen: &VersionVector) -> usize {
    net.log.clear();
    let OpenOutcome::Session { session, .. } = net.open(host, key, Some(seen.clone())) else {
        panic!("expected a live session")
    };
    assert!(session.version.missing_from(seen).is_empty());
    net.count(|e| matches!(e.message, Message::Fetch { .. }))
}

/// Tests rule fetch-without-keeping (N3).
#[test]
fn a_non_owner_asks_only_the_owner_that_wrote_last() {
    for writer in 0..2 {
        let mut net = Net::agreed(4, 2, 0);
        let key = net.key_owned_by(&[0, 1]);
        net.create(2, key);
        net.settle();
        net.lose_replication_from(writer);
        let edits = net.edits(writer, key, vec![set("register", "x")]);
        let seen = net.commit(writer, Commit { level: Ack::Local, ..edits }).version;
        assert_eq!(fetches_to_open(&mut net, 3, key, &seen), 1, "after a write on {writer}");
    }
}

/// Tests rule fetch-without-keeping (N3).
#[test]
fn a_non_owner_asks_the_others_at_once_if_the_first_answer_lacks_a_write() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.lose(is_replication);
    let mut seen = VersionVector::new();
    for writer in 0..2 {
        let edits = net.edits(writer, key, vec![set("register", "x")]);
        seen.join(&net.commit(writer, Commit { level: Ack::Local, ..edits }).version);
    }
    let began = net.time(2);
    assert_eq!(fetches_to_open(&mut net, 2, key, &seen), 2);
    assert!(net.time(2).since(began) < protocol::limits::HEDGE_AFTER_MS_MIN);
}

/// Tests rules confirm-absence (N1) and write-to-each-layout (V5): only authoritative owners say
/// that a session does not exist.
#[test]
fn only_authoritative_owners_deny_a_session() {
    let mut net = Net::agreed(3, 1, 0);
    let key = net.key_owned_by(&[0]);
    assert_eq!(net.open(1, key, None), OpenOutcome::NotFound, "the owner confirms it");
    net.crash(0);
    net.run_ms(3_000);
    assert_eq!(
        net.open(1, key, None),
        OpenOutcome::Unavailable(UnavailableReason::SilentMember),
        "the owner is silent"
    );

    let mut net = Net::agreed(2, 0, 1);
    net.create(0, self::key(1));
    net.settle();
    net.hold_views();
    net.lose(is_repair);
    net.join(2);
    deliver_view_to_all(&mut net);
    net.run_ms(100);
    net.isolate(2);
    net.run_ms(3_000);
    for number in [1, 2] {
        assert_eq!(
            net.open(2, self::key(number), None),
            OpenOutcome::Unavailable(UnavailableReason::SilentMember),
            "c has not caught up with the owners, which are silent"
        );
    }
}

/// Tests rule ack-after-adopting (V2): a node that still uses an old layout lacks later sessions.
#[test]
fn a_denial_from_a_finished_layout_does_not_count() {
    let mut net = Net::agreed(3, 1, 0);
    let key = net.key_owned_by(&[0]);
    net.resize(2);
    net.settle();
    net.resize(1);
    net.settle();
    net.lose(|e| matches!(e.message, Message::Fetched { .. }));
    let ticket = net.ask_open(1, key, None);
    net.run_ms(10);
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    let asked = net.log.iter().rev().find_map(|e| match e.message {
        Message::Fetch { request, .. } => Some(request),
        _ => None,
    });
    let request = asked.expect("a fetch");
    let View { generation, layouts, .. } = net.view().clone();
    let message = Message::Fetched { request, synced: true, delta: None };
    let mut addressed = envelope((generation, layouts[0].epoch - 1), a, b, message);
    net.handle(1, a, addressed.clone());
    assert!(!net.hosts[1].opened.contains_key(&ticket), "an outdated answer is ignored");
    addressed.epoch = layouts[0].epoch;
    net.handle(1, a, addressed);
    assert_eq!(net.hosts[1].opened[&ticket], OpenOutcome::NotFound);
}

/// Tests rule drop-after-handoff (V9), and owners-write (N2): the node stamps nothing, and keeps
/// what others may lack.
#[test]
fn a_former_owner_drops_its_data_after_its_writes_have_arrived() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.hold_views();
    net.drain_member(0);
    deliver_view_to_all(&mut net);
    net.run_until("the others have caught up", |net| {
        [1, 2].iter().all(|host| !net.hosts[*host].synced.is_empty())
    });
    net.run_ms(1_000);
    assert!(net.holds(0, key), "its layout is still in force");
    let a = net.incarnation(0);
    net.lose_replication_from(0);
    assert!(net.write(0, key, "late").version.get(a).is_some(), "a still stamps writes");
    net.report(1);
    net.report(2);
    assert_eq!(net.view().layouts.len(), 1);
    deliver_view_to_all(&mut net);
    let edits = net.edits(0, key, vec![set("other", "x")]);
    let before = net.version(0, key).get(a);
    let ticket = net.ask(0, Commit { context: net.version(1, key), ..edits });
    let version = net.done(0, ticket).version;
    assert!(version.get(a) != before, "another owner executes the commit: {version:?}");
    net.run_ms(2_000);
    assert!(net.holds(0, key), "the others lack its last write");
    net.lose_nothing();
    net.run_until("a drops the slot", |net| !net.holds(0, key));
    for host in [1, 2] {
        assert_eq!(net.register(host, key, "register"), "late");
        assert!(net.version(host, key).get(a) == before);
    }
    assert!(net.node(0).counters().handed_over > 0);
}

/// Tests rules drop-after-handoff (V9), drain-then-leave (V12) and explicit-loss (V8): a node that
/// drains leaves nothing behind.
#[test]
fn a_draining_node_hands_over_its_data_and_leaves() {
    let mut net = Net::agreed(3, 2, 0);
    fill(&mut net);
    assert!(!net.node(0).handoff_progress().is_complete());
    net.drain_member(0);
    net.run_until("the handoff is complete", |net| net.node(0).handoff_progress().is_complete());
    let a = net.incarnation(0);
    net.decide(MembershipCommand::Remove { incarnation: a, accept_loss: false })
        .expect("a has handed over its data");
    assert!(net.hosts[0].removed);
    net.crash(0);
    net.settle();
    assert!(net.view().losses.is_empty());
    for key in keys() {
        assert!(matches!(net.open(1, key, None), OpenOutcome::Session { .. }));
        assert_eq!(holders(&net, key), 2);
    }
}

/// Tests rules overlapping-layouts (V4), catch-up-before-switch (V7) and drop-after-handoff (V9):
/// the number of copies changes while the cluster runs, in both directions.
#[test]
fn changing_the_number_of_copies_loses_nothing() {
    let mut net = Net::agreed(4, 0, 0);
    fill(&mut net);
    let bytes = net.node(3).store().bytes();
    for (number, expected) in [(2, 2), (1, 1), (3, 3), (0, 4)] {
        net.resize(number);
        let busy = key(number + 1);
        for turn in 0..20 {
            let host = usize::from(turn % 4_u16);
            let edits = vec![Edit::Add(name("sum"), 1)];
            net.save(host, busy, Ack::Local, edits);
            net.run_ms(20);
        }
        net.settle();
        assert_eq!(net.view().layouts[0].copies, copies(number));
        assert!(keys().all(|key| holders(&net, key) == expected), "{expected} copies");
        let owner = net.owners(0, busy)[0];
        assert_eq!(net.counter(owner, busy, "sum"), 20);
        let stored = net.node(3).store().bytes();
        assert!(
            stored < bytes * (expected + 1) / 4,
            "{stored} of {bytes} bytes with {expected} copies"
        );
    }
}

/// Tests rule owners-write (N2): conditional edits go to one node, even during a transition.
#[test]
fn conditional_edits_meet_at_one_owner_during_a_transition() {
    let (mut net, key) = Net::owned_by(4, 2, &[0, 1]);
    net.hold_views();
    net.drain_member(0);
    deliver_view_to_all(&mut net);
    let context = net.version(0, key);
    let edit = Edit::CompareAndSet { name: name("once"), value: "x".into(), expected: None };
    let tickets = [0, 1, 2, 3].map(|host| {
        let commit = net.edits(host, key, vec![edit.clone()]);
        net.ask(host, Commit { context: context.clone(), ..commit })
    });
    let outcomes = [0, 1, 2, 3].map(|host| net.outcome(host, tickets[host]));
    let done = outcomes.iter().filter(|outcome| matches!(outcome, CommitOutcome::Done(_))).count();
    assert_eq!(done, 1, "{outcomes:?}");
}

/// Tests rule confirm-absence (N1): no node is left that could know.
#[test]
fn a_session_without_an_owner_is_unavailable() {
    let mut net = Net::agreed(2, 0, 0);
    net.hold_views();
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    let mut view = net.view().clone();
    view.epoch += 1;
    view.members.retain(|member| member.incarnation == Some(b));
    view.layouts[0].members.retain(|member| member.incarnation == Some(a));
    net.deliver_given_view(1, view);
    assert_eq!(net.open(1, key(1), None), OpenOutcome::Unavailable(UnavailableReason::NoAnswer));
    let ticket = net.ask_save(1, key(1), Ack::Local, vec![set("register", "x")]);
    assert_eq!(net.outcome(1, ticket), CommitOutcome::Unavailable(UnavailableReason::SilentMember));
}

/// Tests rule view-epochs (V1): late, repeated and skipped views lead to the same result.
#[test]
fn views_may_arrive_in_any_order() {
    let mut net = Net::agreed(3, 2, 1);
    fill(&mut net);
    net.hold_views();
    net.join(3);
    net.resize(3);
    net.drain_member(0);
    let views = net.membership().views.clone();
    let newest = views.len() - 1;
    for host in 0..4 {
        for index in [newest - 1, newest - 2, 0, newest, newest - 1, newest] {
            net.deliver_given_view(host, views[index].clone());
        }
        assert_eq!(net.node(host).view(), net.view());
    }
    net.calm();
    assert!(keys().all(|key| holders(&net, key) == 3));
    net.run_until("a has handed over", |net| net.node(0).handoff_progress().is_complete());
}
