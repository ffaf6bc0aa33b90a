//! Every owner notes the end of a session, and one of them counts it.

use protocol::{Ack, Commit, EndOrigin, Lifecycle, SessionEnd};
use session::{EndReason, RECORD_USER_PREFIX, SessionKey, Time, UserName};

use crate::support::{IDLE_MS, Net, bare_commit, key, key_of, set, user};

fn reporting(mut net: Net) -> Net {
    for host in 0..net.hosts.len() {
        net.node_mut(host).report_ends();
    }
    net
}

/// The ends that the running nodes have noted since the last call.
fn noted(net: &mut Net) -> Vec<SessionEnd> {
    let mut ends = Vec::new();
    for host in 0..net.hosts.len() {
        while net.runs(host)
            && let Some(end) = net.node_mut(host).poll_end()
        {
            ends.push(end);
        }
    }
    ends
}

fn counted(ends: &[SessionEnd]) -> Vec<(SessionKey, Option<EndReason>, Option<EndOrigin>)> {
    let counted = ends.iter().filter(|end| end.is_counted);
    let mut counted: Vec<_> = counted.map(|end| (end.key, end.reason, end.origin)).collect();
    counted.sort_unstable_by_key(|(key, ..)| *key);
    counted
}

fn sign_in(net: &mut Net, user: &UserName, number: u8) -> SessionKey {
    let key = key_of(user, number);
    let creation = net.creation_with(0, key, Vec::new(), |header| header.user = Some(user.clone()));
    net.commit(0, creation);
    net.run_until_converged();
    key
}

/// Tests rule one-owner-counts-ends (D17).
#[test]
fn a_logout_counts_once_on_whichever_node_it_happens() {
    let mut net = reporting(Net::synced(3));
    for host in 0..3 {
        let key = key(host);
        net.create_everywhere(0, key);
        for _ in 0..2 {
            net.log_out(host.into(), key, Ack::All);
        }
        let ends = noted(&mut net);
        assert_eq!(ends.len(), 3);
        assert_eq!(counted(&ends), [(key, Some(EndReason::Logout), None)]);
    }
}

#[test]
fn a_logout_counts_although_no_other_owner_has_seen_the_session() {
    let mut net = reporting(Net::synced(3));
    for host in 0..3 {
        let key = key(host);
        net.lose_replication_from(host.into());
        net.create(host.into(), key);
        net.log_out(host.into(), key, Ack::Local);
        net.lose_nothing();
        net.run_until_converged();
        assert_eq!(counted(&noted(&mut net)), [(key, Some(EndReason::Logout), None)]);
    }
}

#[test]
fn the_origin_of_an_end_reaches_the_owner_that_executes_it() {
    for origin in [EndOrigin::Application, EndOrigin::Operator, EndOrigin::TokenReuse] {
        let (net, key) = Net::owned_by(3, 2, &[0, 1]);
        let mut net = reporting(net);
        net.create(0, key);
        net.run_until("both owners have it", |net| net.session(1, key).is_some());
        let end = bare_commit(key, Lifecycle::End(EndReason::Forced));
        net.commit(2, Commit { edits: vec![origin.mark()], ..end });
        net.run_until("both owners know", |net| net.has_ended(0, key) && net.has_ended(1, key));
        let ends = noted(&mut net);
        assert_eq!(ends.len(), 2);
        assert_eq!(counted(&ends), [(key, Some(EndReason::Forced), Some(origin))]);
    }
}

#[test]
fn a_sign_out_everywhere_counts_each_session_once() {
    let mut net = reporting(Net::synced(3));
    let ada = user("ada");
    let mut keys = [1, 2].map(|number| sign_in(&mut net, &ada, number));
    keys.sort_unstable();
    let end = bare_commit(ada.key(), Lifecycle::EndAll(Time(u64::MAX)));
    net.commit(1, Commit { edits: vec![EndOrigin::Operator.mark()], ..end });
    net.run_until_converged();
    let expected = keys.map(|key| (key, Some(EndReason::Forced), Some(EndOrigin::Operator)));
    assert_eq!(counted(&noted(&mut net)), expected);
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_timeout_counts_once_whichever_owner_has_failed() {
    for failed in [None, Some(0), Some(1)] {
        let mut net = reporting(Net::synced(2));
        net.create_everywhere(0, key(1));
        if let Some(host) = failed {
            net.crash(host);
        }
        net.run_ms(IDLE_MS + 40_000);
        assert_eq!(counted(&noted(&mut net)), [(key(1), None, None)], "{failed:?}");
    }
}

#[test]
fn an_eviction_counts_once_although_all_owners_evict() {
    let mut net = reporting(Net::synced(3));
    for number in 0..10 {
        net.create_with(0, key(number), vec![set("register", &"x".repeat(500))]);
    }
    net.run_until_converged();
    for host in 0..3 {
        net.node_mut(host).handle_memory_limit(4_000);
    }
    net.run_ms(1_000);
    let mut evicted: Vec<_> = (0..10).map(key).filter(|key| net.has_ended(0, *key)).collect();
    evicted.sort_unstable();
    let evictions: u64 = net.nodes().map(|node| node.counters().evicted).sum();
    assert!(evictions > evicted.len() as u64, "several owners have evicted one session");
    let expected = Vec::from_iter(evicted.iter().map(|key| (*key, Some(EndReason::Evicted), None)));
    assert_eq!(counted(&noted(&mut net)), expected);
}

#[test]
fn a_key_of_the_redis_port_ends_with_its_last_record() {
    let mut net = reporting(Net::synced(1));
    let name = user(&format!("{RECORD_USER_PREFIX}name"));
    let [first, last] = [1, 2].map(|number| sign_in(&mut net, &name, number));
    for record in [first, last] {
        net.log_out(0, record, Ack::All);
    }
    assert_eq!(counted(&noted(&mut net)), [(last, Some(EndReason::Logout), None)]);
}

#[test]
fn a_node_knows_when_another_has_taken_its_ends_away() {
    let mut net = reporting(Net::synced(2));
    assert_eq!(net.node(0).last_departure(), None);
    let before = net.time(0);
    net.restart(1);
    net.run_ms(1_000);
    assert!(net.node(0).last_departure() >= Some(before));
}
