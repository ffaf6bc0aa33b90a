//! A request without a token, at a node that has heard from no peer for a while.

use protocol::limits::{
    HEARTBEAT_MS, PENDING_READS_MAX, RECONNECT_GRACE_MS, STALLED_MS, SUSPECT_MS, TICK_MS,
};
use protocol::{Ack, Commit, KeyRange, OpenOutcome};
use session::Edit;
use session::reserved::{EXPIRES_AT, NAMESPACE};

use crate::support::{Net, is_replication, key, name, set};

/// The shortest silence that a node always notices.
const SILENCE_MS: u64 = 2 * HEARTBEAT_MS;

/// Creates `key(1)`, which the other nodes get only if they ask for it.
fn sign_in(net: &mut Net, host: usize) {
    net.lose_replication_from(host);
    let creation = net.creation(host, key(1), vec![set(NAMESPACE, "shop")]);
    net.commit(host, Commit { level: Ack::All, ..creation });
}

/// Host 0 has just resumed. A user has signed in on `writer` during its pause.
fn resumed(count: usize, writer: usize, pause_ms: u64) -> Net {
    let mut net = Net::synced(count);
    let end = net.now.plus(pause_ms);
    net.hosts[0].is_paused = true;
    sign_in(&mut net, writer);
    net.run_ms(end.since(net.now));
    net.hosts[0].is_paused = false;
    net
}

/// Host 0 has just heard from its peer again, after a cut.
fn healed(cut_ms: u64) -> Net {
    let mut net = Net::synced(2);
    net.isolate(0);
    net.run_ms(cut_ms);
    net.reconnect();
    net.run_ms(HEARTBEAT_MS);
    net
}

fn finds_session(net: &mut Net) -> bool {
    assert!(net.session(0, key(1)).is_none(), "the session has arrived already");
    matches!(net.open(0, key(1), None), OpenOutcome::Session { .. })
}

/// The simulated milliseconds after which host 0 denies a session that has never existed.
fn miss_ms(net: &mut Net) -> u64 {
    let began = net.now;
    assert_eq!(net.open(0, key(2), None), OpenOutcome::NotFound);
    net.now.since(began)
}

/// Tests rule ask-after-silence (N6).
#[test]
fn a_node_that_resumes_finds_a_session_before_its_first_tick() {
    for (count, writer) in [(2, 1), (3, 1), (3, 2)] {
        assert!(finds_session(&mut resumed(count, writer, SILENCE_MS)), "{writer} of {count}");
    }
}

#[test]
fn a_node_that_resumes_finds_a_session_in_a_range() {
    let range = KeyRange { first: key(1), last: key(1), namespace: "shop".into() };
    let page = resumed(2, 1, 3_000).read_range(0, range).expect("a page");
    assert_eq!((page.unconfirmed, page.may_lack), (vec![key(1)], false));
}

/// Tests rule ask-after-silence (N6): the Redis port would end a key whose copy looks expired.
#[test]
fn a_node_that_resumes_finds_the_later_expiry_of_a_peer_in_a_range() {
    for (count, writer) in [(2, 1), (3, 1), (3, 2)] {
        let mut net = Net::synced(count);
        let creation = net.creation(0, key(1), vec![set(NAMESPACE, "shop")]);
        net.commit(0, Commit { level: Ack::All, ..creation });
        net.hosts[0].is_paused = true;
        let paused = net.incarnation(0);
        net.lose(move |envelope| envelope.to == paused && is_replication(envelope));
        let expiry = net.now.plus(60_000).0.to_be_bytes();
        let edit = Edit::SetRegister(name(EXPIRES_AT), expiry.as_slice().into());
        let prolonging = net.edits(writer, key(1), vec![edit]);
        let written = net.commit(writer, Commit { level: Ack::All, ..prolonging }).version;
        net.run_ms(SILENCE_MS);
        net.hosts[0].is_paused = false;
        let range = KeyRange { first: key(1), last: key(1), namespace: "shop".into() };
        let page = net.read_range(0, range).expect("a page");
        assert!(!net.version(0, key(1)).covers_all(&written), "the write has arrived already");
        let found = page.sessions[0].1.attributes.register(EXPIRES_AT);
        assert_eq!(found, Some(&expiry[..]), "{writer} of {count}");
    }
}

#[test]
fn heartbeats_that_overtake_the_session_do_not_end_the_asking() {
    let mut net = resumed(2, 1, 3_000);
    net.run_ms(SUSPECT_MS - TICK_MS);
    assert!(finds_session(&mut net));
    net.lose_nothing();
    net.run_until("it has caught up", |net| !net.node(0).may_have_missed_writes(net.now));
    net.run_ms(HEARTBEAT_MS);
    assert_eq!(miss_ms(&mut net), 0);
}

#[test]
fn a_node_that_resumes_waits_for_a_link_that_its_peer_has_closed() {
    let mut net = resumed(2, 1, 10_000);
    net.isolate(0);
    net.set_link(0, 1, false);
    let ticket = net.ask_open(0, key(1), None);
    net.run_ms(RECONNECT_GRACE_MS - 2 * TICK_MS);
    net.reconnect();
    net.set_link(0, 1, true);
    assert!(matches!(net.opened(0, ticket), OpenOutcome::Session { .. }));
}

/// A peer that has removed the node answers none of its fetches.
#[test]
fn a_node_that_has_reconnected_waits_longer_for_an_answer() {
    let mut net = healed(10_000);
    net.lose(|_| true);
    net.set_link(0, 1, false);
    let ticket = net.ask_open(0, key(1), None);
    net.run_ms(RECONNECT_GRACE_MS / 2);
    net.set_link(0, 1, true);
    net.run_ms(RECONNECT_GRACE_MS);
    assert!(!net.hosts[0].opened.contains_key(&ticket));
    net.run_ms(SUSPECT_MS - RECONNECT_GRACE_MS);
    assert_eq!(net.hosts[0].opened[&ticket], OpenOutcome::NotFound);
}

#[test]
fn a_node_finds_a_session_from_within_a_cut() {
    for (cut_ms, healed_ms) in [(SILENCE_MS, 0), (10_000, SILENCE_MS)] {
        let mut net = Net::synced(2);
        net.isolate(0);
        sign_in(&mut net, 1);
        net.run_ms(cut_ms);
        net.reconnect();
        net.run_ms(healed_ms);
        assert!(finds_session(&mut net), "a cut of {cut_ms} ms");
    }
}

#[test]
fn a_healthy_node_asks_nobody_while_one_peer_sends_heartbeats() {
    let mut net = Net::synced(3);
    for tick in 0..200 {
        if tick == 100 {
            net.crash(2);
        }
        net.run_ms(TICK_MS);
        net.log.clear();
        assert_eq!((miss_ms(&mut net), net.log.len()), (0, 0), "tick {tick}");
    }
}

#[test]
fn a_node_without_a_running_peer_does_not_wait_after_a_pause() {
    for count in [1, 2] {
        let mut net = Net::synced(count);
        (1..count).for_each(|peer| net.crash(peer));
        net.run_ms(2 * SUSPECT_MS);
        net.hosts[0].is_paused = true;
        net.run_ms(10_000);
        net.hosts[0].is_paused = false;
        for _ in 0..3 {
            assert_eq!(miss_ms(&mut net), 0, "{count} members");
            net.run_ms(TICK_MS);
        }
    }
}

/// The same holds for a survivor. One of five nodes suspects its peers later than one of two.
#[test]
fn a_node_that_is_cut_off_waits_briefly_and_then_no_more() {
    for count in [2, 5] {
        let mut net = Net::synced(count);
        net.isolate(0);
        let cut = net.now;
        while net.now.since(cut) < 3 * SUSPECT_MS {
            let limit_ms = if net.now.since(cut) <= SUSPECT_MS { STALLED_MS } else { 0 };
            assert!(miss_ms(&mut net) <= limit_ms, "{} ms after the cut", net.now.since(cut));
            net.run_ms(TICK_MS);
        }
    }
}

#[test]
fn a_request_waits_once_in_a_cut_but_for_each_miss_after_a_pause() {
    let asks = |net: &Net, began| net.node(0).may_have_missed_sessions(key(2), began, net.now);
    let mut net = Net::synced(2);
    net.isolate(0);
    net.run_ms(SILENCE_MS);
    let began = net.now;
    assert!(asks(&net, began));
    assert_eq!(miss_ms(&mut net), STALLED_MS);
    assert!(!asks(&net, began) && asks(&net, net.now));

    let mut net = resumed(2, 1, 3_000);
    let began = net.now.minus(3_000);
    assert!(asks(&net, began), "before the first tick");
    net.run_ms(RECONNECT_GRACE_MS);
    assert!(asks(&net, began));
}

#[test]
fn a_miss_stays_a_miss_if_no_peer_answers() {
    let mut net = healed(3 * HEARTBEAT_MS);
    net.crash(1);
    let hurried = net.ask_open_within(0, key(2), None, TICK_MS);
    let tickets: Vec<_> = (0..=PENDING_READS_MAX).map(|_| net.ask_open(0, key(2), None)).collect();
    net.run_ms(TICK_MS);
    assert_eq!(net.hosts[0].opened[&hurried], OpenOutcome::NotFound);
    net.run_ms(RECONNECT_GRACE_MS);
    assert!(tickets.iter().all(|ticket| net.hosts[0].opened[ticket] == OpenOutcome::NotFound));
}
