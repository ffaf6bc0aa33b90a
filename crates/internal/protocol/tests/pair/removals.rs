//! Removal of members together with their data: only what is lost is reported as lost.

use protocol::{
    Ack, CommitOutcome, MembershipCommand, Message, OpenOutcome, UnavailableReason, View,
};

use super::views::{fill, holders, is_authoritative_for_all, keys};
use crate::support::{Net, is_repair, key, set};

/// Tests rule explicit-loss (V8): all members learn of a loss.
#[test]
fn the_removal_of_the_last_owner_is_reported() {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    let seen = net.version(0, key);
    let a = net.incarnation(0);
    net.crash(0);
    net.run_ms(3_000);
    let refused = net.decide(MembershipCommand::Remove { incarnation: a, accept_loss: false });
    assert!(refused.is_err(), "only a has it");
    net.remove(a);
    net.settle();
    for host in [1, 2] {
        assert!(net.hosts[host].lost.contains(&key.slot()));
        assert!(net.node(host).counters().losses_accepted > 0);
        assert_eq!(
            net.open(host, key, Some(seen.clone())),
            OpenOutcome::Unavailable(UnavailableReason::AbsentMember),
            "a may return"
        );
    }
    let joined = net.hosts[0].lost.len();
    net.join(0);
    net.settle();
    assert_eq!(net.open(1, key, Some(seen)), OpenOutcome::NotFound, "a cannot return any more");
    assert_eq!(net.hosts[0].lost.len(), joined, "a node that joins later has lost nothing");
}

/// Tests rule report-lost-writes (K3): a write that only the removed member had is reported.
#[test]
fn a_write_that_a_removed_owner_took_with_it_is_reported_as_lost() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    let a = net.incarnation(0);
    net.lose(move |e| e.from == a);
    let seen = net.write(0, key, "nobody else has it").version;
    net.crash(0);
    net.run_ms(3_000);
    net.lose_nothing();
    assert_eq!(
        net.open(2, key, Some(seen.clone())),
        OpenOutcome::Unavailable(UnavailableReason::SilentMember),
        "a may come back"
    );
    net.remove(a);
    net.settle();
    for host in [1, 2] {
        let OpenOutcome::Session { lost, .. } = net.open(host, key, Some(seen.clone())) else {
            panic!("expected the session without the lost write")
        };
        assert_eq!(lost.iter().map(|(incarnation, _)| incarnation).collect::<Vec<_>>(), [a]);
    }
}

/// Tests rule return-with-data (V11).
#[test]
fn a_removed_process_is_ignored() {
    let mut net = Net::agreed(3, 0, 0);
    fill(&mut net);
    let c = net.incarnation(2);
    let before = net.version(0, key(1));
    net.remove(c);
    assert!(net.hosts[2].removed);
    assert!(keys().all(|key| !net.node(2).is_authoritative_for(key)) && !net.node(2).is_synced());
    let ticket = net.ask_save(2, key(1), Ack::Local, vec![set("register", "x")]);
    let outcome = net.outcome(2, ticket);
    assert!(
        matches!(outcome, CommitOutcome::Unknown | CommitOutcome::Unavailable(_)),
        "{outcome:?}"
    );
    assert_eq!(net.open(2, key(2), None), OpenOutcome::Unavailable(UnavailableReason::Joining));
    assert_eq!((net.version(0, key(1)), net.version(2, key(1))), (before.clone(), before));
    let later = net.view().clone();
    net.deliver_given_view(2, View { epoch: later.epoch + 1, ..later });
    assert!(keys().all(|key| !net.node(2).is_authoritative_for(key)), "c stays removed");
    net.join(2);
    net.settle();
    assert!(is_authoritative_for_all(net.node(2)));
}

/// Tests rules rendezvous-placement (O1) and return-with-data (V11): a new process of a member owns
/// the same slots.
#[test]
fn a_restarted_process_gets_its_slots_back() {
    let mut net = Net::agreed(3, 2, 0);
    fill(&mut net);
    let before: Vec<_> = keys().map(|key| net.owners(0, key)).collect();
    net.crash(0);
    net.run_ms(100);
    net.join(0);
    assert!(keys().all(|key| !net.holds(0, key)));
    net.settle();
    assert!(keys().map(|key| net.owners(0, key)).eq(before));
    assert!(keys().all(|key| holders(&net, key) == 2));
    assert!(net.view().losses.is_empty());
}

/// Tests rules owners-write (N2) and drain-then-leave (V12): a leaving owner may be gone before the
/// edits arrive, and then their outcome is unknown.
#[test]
fn edits_are_forwarded_to_an_owner_that_stays() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.hold_views();
    net.lose(is_repair);
    net.drain_member(0);
    net.deliver_view(&[0, 1, 2]);
    assert!(!net.node(2).is_authoritative_for(key) && net.owners(2, key)[0] == 0);
    net.log.clear();
    net.commit(2, net.edits(1, key, vec![set("register", "x")]));
    let forwarded = |net: &Net, host| {
        let incarnation = net.incarnation(host);
        net.count(|e| e.to == incarnation && matches!(e.message, Message::Forward { .. }))
    };
    assert_eq!((forwarded(&net, 0), forwarded(&net, 1)), (0, 1));
    net.cut(1, 2);
    net.run_ms(3_000);
    net.commit(2, net.edits(1, key, vec![set("register", "y")]));
    assert_eq!(forwarded(&net, 0), 1, "only the leaving owner is reachable");
}
