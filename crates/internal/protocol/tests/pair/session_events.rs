//! Events in the life of sessions: one node reports each, and another one if that fails.

use protocol::{Ack, Envelope, Message, SessionChange, SessionEvent, limits::EVENTS_HELD_MS};
use session::{EndReason, SessionKey};

use crate::support::{IDLE_MS, Net, is_deltas, is_repair, key};
use crate::views::{fill, keys};

/// The events that `host` has reported since the last call.
fn reported(net: &mut Net, host: usize) -> Vec<(SessionKey, SessionChange)> {
    let events = std::mem::take(&mut net.hosts[host].session_events);
    events.into_iter().map(|SessionEvent { key, change, .. }| (key, change)).collect()
}

/// Tests rule one-owner-reports (D11).
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn each_event_is_reported_once() {
    let mut net = Net::synced(3);
    let expected = [
        SessionChange::Created,
        SessionChange::Ended(EndReason::Logout),
        SessionChange::Created,
        SessionChange::Expired,
    ];
    for number in 0..6 {
        let host = usize::from(number % 3);
        net.create_everywhere(host, key(number));
        net.log_out(host, key(number), Ack::All);
        net.create_everywhere(host, key(100 + number));
    }
    net.run_ms(IDLE_MS + 120_000);
    let mut all: Vec<_> = (0..3).flat_map(|host| reported(&mut net, host)).collect();
    all.sort_unstable();
    let numbers = (0..6).flat_map(|number| [number, number, 100 + number, 100 + number]);
    let mut wanted: Vec<_> = numbers.map(key).zip(expected.into_iter().cycle()).collect();
    wanted.sort_unstable();
    assert_eq!(all, wanted);
}

/// Tests rule one-owner-reports (D11): the failed node's application may not have handled its last
/// events.
#[test]
fn the_last_events_of_a_failed_node_are_reported_again() {
    let mut net = Net::synced(3);
    let (old, recent) = (key(1), key(2));
    net.create_everywhere(0, old);
    net.run_ms(EVENTS_HELD_MS + 1_000);
    (0..3).for_each(|host| drop(reported(&mut net, host)));
    net.create_everywhere(0, recent);
    let reporter = (0..3).find(|host| !reported(&mut net, *host).is_empty()).expect("a reporter");
    net.crash(reporter);
    net.run_ms(5_000);
    let others = (0..3).filter(|host| *host != reporter);
    let again: Vec<_> = others.flat_map(|host| reported(&mut net, host)).collect();
    assert_eq!(again, [(recent, SessionChange::Created)]);
}

/// Tests rule one-owner-reports (D11): `b` ends a session while `c` joins and becomes its first
/// owner. `c` cannot know that the end is recent, and `a` hears of it when `c` is already the
/// first.
#[test]
fn an_event_is_reported_though_the_first_owner_changes() {
    let mut net = Net::agreed(2, 0, 1);
    fill(&mut net);
    net.hold_views();
    net.join(2);
    let [a, b, c] = [0, 1, 2].map(|host| net.incarnation(host));
    net.lose(move |e| is_repair(e) && (e.to == c || e.from == c));
    net.deliver_view(&[0, 1]);
    net.report_first(2);
    let is_supply = |e: &Envelope| matches!(e.message, Message::Supplied { .. });
    net.lose(move |e| {
        (is_supply(e) && (e.to == a || e.from == a)) || (is_deltas(e) && e.from == b)
    });
    for key in keys() {
        net.log_out(1, key, Ack::Local);
    }
    net.run_until("c has all ends", |net| keys().all(|key| net.has_ended(2, key)));
    net.lose(move |e| (is_supply(e) && e.to == a) || (is_deltas(e) && e.from == b));
    net.run_until("c has caught up", |net| !net.hosts[2].synced.is_empty());
    net.calm();
    let mut ended: Vec<_> = (0..3).flat_map(|host| reported(&mut net, host)).collect();
    ended.retain(|(_, change)| *change == SessionChange::Ended(EndReason::Logout));
    ended.sort_unstable();
    ended.dedup();
    assert_eq!(ended.len(), keys().count());
}
