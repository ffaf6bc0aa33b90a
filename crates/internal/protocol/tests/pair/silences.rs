//! A request without a token, at a node that has heard from no peer for a while.
// Tests rule catch-up-after-silence (N7).

use protocol::limits::{HEARTBEAT_MS, RECONNECT_GRACE_MS, SUSPECT_MS, TICK_MS};
use protocol::{Ack, Commit, KeyRange, OpenOutcome};
use session::Edit;
use session::reserved::{EXPIRES_AT, NAMESPACE};

use crate::support::{Net, is_repair, is_replication, key, name, set};

/// The shortest silence that a node always notices.
const SILENCE_MS: u64 = 2 * HEARTBEAT_MS;

/// Creates `key(1)`, which host 0 gets only if it asks for it.
fn sign_in(net: &mut Net, host: usize) {
    net.lose_sessions_to(0);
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

/// The Redis port would end a key whose copy looks expired.
#[test]
fn a_node_that_resumes_finds_the_later_expiry_of_a_peer_in_a_range() {
    for (count, writer) in [(2, 1), (3, 1), (3, 2)] {
        let mut net = Net::synced(count);
        let creation = net.creation(0, key(1), vec![set(NAMESPACE, "shop")]);
        net.commit(0, Commit { level: Ack::All, ..creation });
        net.hosts[0].is_paused = true;
        net.lose_sessions_to(0);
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
    let mut net = Net::synced(2);
    net.isolate(0);
    net.run_ms(10_000);
    net.lose(|_| true);
    net.reconnect();
    net.run_ms(HEARTBEAT_MS);
    let ticket = net.ask_open(0, key(1), None);
    net.run_ms(RECONNECT_GRACE_MS * 3 / 2);
    assert!(!net.hosts[0].opened.contains_key(&ticket), "{:?}", net.hosts[0].opened);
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

/// One of five nodes suspects its peers later than one of two.
#[test]
fn a_node_that_needs_no_peers_serves_its_copies_from_two_seconds_after_a_cut() {
    for count in [2, 5] {
        let mut net = Net::synced(count);
        net.isolate(0);
        let cut = net.now;
        net.run_ms(SILENCE_MS);
        assert!(miss_ms(&mut net) > 0 && net.now.since(cut) <= SUSPECT_MS + TICK_MS);
        assert_eq!(net.hosts[0].given_up.len(), count - 1);
        while net.now.since(cut) < 3 * SUSPECT_MS {
            assert_eq!(miss_ms(&mut net), 0, "{} ms after the cut", net.now.since(cut));
            net.run_ms(TICK_MS);
        }
    }
}

#[test]
fn each_shard_reports_whom_it_gives_up() {
    let mut net = Net::started(2, |options| (options.shard, options.shards) = (1, 2));
    net.run_ms(SUSPECT_MS);
    net.isolate(0);
    net.run_until("the peer is given up", |net| net.hosts[0].given_up == ["b".into()]);
}

#[test]
fn a_node_finds_a_write_from_within_a_cut() {
    for cut_ms in [SILENCE_MS, 10_000] {
        let mut net = Net::with_session(2);
        net.isolate(0);
        net.lose_replication_from(1);
        net.write(1, key(1), "new");
        net.run_ms(cut_ms);
        net.reconnect();
        net.run_ms(HEARTBEAT_MS + TICK_MS);
        let OpenOutcome::Session { session, .. } = net.open(0, key(1), None) else { panic!() };
        assert!(session.attributes.register("register").is_some(), "a cut of {cut_ms} ms");
    }
}

/// On a full link, heartbeats are late while data arrives.
#[test]
fn any_message_is_a_sign_of_life() {
    let mut net = Net::synced(2);
    net.isolate(0);
    for _ in 0..15 {
        net.run_while_heard(1, 0, 100);
        assert!(!net.node(0).may_have_missed_writes(net.now));
    }
}

#[test]
fn a_new_process_of_the_only_peer_raises_no_doubt() {
    let mut net = Net::synced(2);
    net.crash(1);
    net.run_ms(3 * SUSPECT_MS);
    net.lose(is_replication);
    net.start(1);
    net.run_ms(SILENCE_MS);
    assert!(!net.node(0).may_have_missed_writes(net.now));
}

/// The last two nodes stall in turn. Only the time in which a node runs counts.
#[test]
fn a_read_outlasts_the_pauses_of_its_node() {
    let mut net = Net::with_session(2);
    net.hosts[1].is_paused = true;
    net.run_ms(SILENCE_MS);
    let ticket = net.ask_open(0, key(1), None);
    for _ in 0..3 {
        net.hosts[0].is_paused = true;
        net.run_ms(3_000);
        net.hosts[0].is_paused = false;
        net.run_ms(HEARTBEAT_MS);
    }
    assert!(matches!(net.hosts[0].opened[&ticket], OpenOutcome::Session { .. }));
}

/// The last two nodes stall in turn, so that no comparison is answered before the next pause.
#[test]
fn the_answer_to_a_read_shows_that_its_node_was_not_replaced() {
    let mut net = Net::with_session(2);
    net.hosts.iter_mut().for_each(|host| host.is_paused = true);
    net.run_ms(3_000);
    net.hosts.iter_mut().for_each(|host| host.is_paused = false);
    net.lose(is_repair);
    let ticket = net.ask_open(0, key(1), None);
    net.run_ms(TICK_MS);
    assert!(matches!(net.hosts[0].opened.get(&ticket), Some(OpenOutcome::Session { .. })));
}
