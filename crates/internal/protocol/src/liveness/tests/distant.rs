//! Large clusters, in which most peers are distant: probes, answers and suspicion.

use super::*;

/// True while a message from that process is expected and it is not suspected.
fn is_waiting_for(liveness: &Liveness, incarnation: Incarnation) -> bool {
    let waits = |peer: &Peer| peer.expected.is_some() && peer.suspected.is_none();
    liveness.peers.values().any(|peer| peer.incarnation == incarnation && waits(peer))
}

/// A process in a large cluster at 20 s: `b` is a neighbour, `d` is distant.
fn in_a_large_cluster() -> Liveness {
    let mut liveness = Liveness::new(Incarnation(1));
    liveness.handle_neighbours(Some(["b".into()].into()), Time(0));
    liveness.handle_up(&"b".into(), Incarnation(2), Time(0));
    liveness.handle_up(&"d".into(), Incarnation(4), Time(0));
    // Both answer the first heartbeat.
    for name in ["b", "d"] {
        let heartbeat = Heartbeat { sent: Time(10), echo: Some((Time(0), 0)) };
        liveness.handle_heartbeat(&name.into(), heartbeat, Time(10));
    }
    drain(&mut liveness);
    // A distant peer gets no heartbeats while no message is expected from it.
    assert_eq!(run(&mut liveness, 50..20_000), []);
    liveness
}

/// Ticks through `ms` while the neighbour sends heartbeats. Returns the events about `d` with their
/// times.
fn run(liveness: &mut Liveness, ms: std::ops::Range<u64>) -> Vec<(u64, &'static str)> {
    let mut happened = Vec::new();
    for ms in ms.step_by(TICK_MS as usize) {
        if ms.is_multiple_of(HEARTBEAT_MS) {
            let heartbeat = Heartbeat { sent: Time(ms), echo: None };
            liveness.handle_heartbeat(&"b".into(), heartbeat, Time(ms));
        }
        liveness.handle_tick(Time(ms));
        happened.extend(distant_events(liveness).into_iter().map(|what| (ms, what)));
    }
    happened
}

fn distant_events(liveness: &mut Liveness) -> Vec<&'static str> {
    let d: MemberName = "d".into();
    let events = drain(liveness).into_iter().filter_map(|event| match event {
        LivenessEvent::Send(name, heartbeat) if name == d => {
            Some(if heartbeat.echo.is_none() { "probed" } else { "answered" })
        }
        LivenessEvent::Suspected(name, Incarnation(4)) if name == d => Some("suspected"),
        LivenessEvent::Reachable(name, Incarnation(4)) if name == d => Some("reachable"),
        LivenessEvent::Send(..)
        | LivenessEvent::Suspected(..)
        | LivenessEvent::Reachable(..)
        | LivenessEvent::Clock(_) => None,
    });
    events.collect()
}

/// Tests rule suspect-silent-peers (D1).
#[test]
fn an_idle_distant_peer_gets_no_heartbeats() {
    let mut liveness = in_a_large_cluster();
    assert_eq!(run(&mut liveness, 20_000..60_000), []);
    assert_eq!(liveness.answering().collect::<Vec<_>>(), [Incarnation(2), Incarnation(4)]);
    assert!(liveness.is_neighbour(&"b".into()) && !liveness.is_neighbour(&"d".into()));
}

/// Tests rule suspect-silent-peers (D1): a distant peer that does not answer a request is probed,
/// and suspected as early as a neighbour. The probes go on, to notice when it is back.
#[test]
fn a_distant_peer_that_does_not_answer_is_probed_and_suspected() {
    let mut liveness = in_a_large_cluster();
    liveness.handle_request_sent(&"d".into(), Time(20_000));
    liveness.handle_request_sent(&"d".into(), Time(20_300));
    let probed = (20_500..=22_000).step_by(HEARTBEAT_MS as usize).map(|ms| (ms, "probed"));
    let mut expected: Vec<_> = probed.collect();
    expected.extend([(22_050, "suspected"), (22_500, "probed"), (23_000, "probed")]);
    assert_eq!(run(&mut liveness, 20_000..23_050), expected);
    let long = |ms| liveness.suspected_for(ms, Time(23_050)).count();
    assert_eq!((long(1_000), long(1_001)), (1, 0), "suspected for exactly one second");
    let answer = Heartbeat { sent: Time(23_060), echo: Some((Time(23_000), 10)) };
    liveness.handle_heartbeat(&"d".into(), answer, Time(23_060));
    assert_eq!(distant_events(&mut liveness), ["reachable"], "an answer is not answered");
    assert_eq!(run(&mut liveness, 23_100..60_000), []);
}

/// Tests rule suspect-silent-peers (D1): any message shows that a distant peer is alive, but not
/// that a neighbour is.
#[test]
fn any_message_shows_that_a_distant_peer_is_alive() {
    let mut liveness = in_a_large_cluster();
    for ms in (20_000..30_000).step_by(400) {
        liveness.handle_request_sent(&"d".into(), Time(ms));
        assert_eq!(run(&mut liveness, ms..ms + 400), []);
        liveness.handle_received(&"d".into(), Time(ms + 390));
    }
    run(&mut liveness, 30_000..40_000);
    liveness.handle_request_sent(&"d".into(), Time(40_000));
    run(&mut liveness, 40_000..43_000);
    liveness.handle_received(&"d".into(), Time(43_000));
    assert_eq!(distant_events(&mut liveness), ["reachable"]);
    for ms in (43_000..50_000).step_by(50) {
        liveness.handle_received(&"b".into(), Time(ms));
        liveness.handle_tick(Time(ms));
    }
    assert!(
        !liveness.answering().any(|incarnation| incarnation == Incarnation(2)),
        "only heartbeats count for a neighbour"
    );
}

/// Tests rule suspect-silent-peers (D1): a probe is answered at once, and an answer is not, so that
/// the exchange ends.
#[test]
fn a_probe_from_a_distant_peer_is_answered() {
    let mut liveness = in_a_large_cluster();
    for (echo, events) in [(None, &["answered"][..]), (Some((Time(0), 5)), &[])] {
        let heartbeat = Heartbeat { sent: Time(20_000), echo };
        liveness.handle_heartbeat(&"d".into(), heartbeat, Time(20_000));
        assert_eq!(distant_events(&mut liveness), events);
    }
}

/// Tests rule suspect-silent-peers (D1): a late neighbour is probed, because in its earlier view
/// this process may be distant.
#[test]
fn a_late_neighbour_is_probed() {
    let mut liveness = in_a_large_cluster();
    let mut probed = Vec::new();
    for ms in (20_000..=22_000).step_by(TICK_MS as usize) {
        liveness.handle_tick(Time(ms));
        let is_probe = |event: &LivenessEvent| {
            let LivenessEvent::Send(name, heartbeat) = event else { return false };
            *name == "b".into() && heartbeat.echo.is_none()
        };
        probed.extend(drain(&mut liveness).iter().filter(|event| is_probe(event)).map(|_| ms));
    }
    assert_eq!(probed, [20_500, 21_000, 21_500, 22_000], "the last heartbeat arrived at 19,500");
}

/// Tests rule remove-confirmed-failures (D5): the leader probes members that others suspect, and
/// decides after the usual timeout.
#[test]
fn a_peer_that_others_suspect_is_probed_at_once() {
    let mut liveness = in_a_large_cluster();
    run(&mut liveness, 20_000..20_050);
    liveness.ask(&[Incarnation(2), Incarnation(4), Incarnation(9)].into(), Time(20_010));
    let events = run(&mut liveness, 20_050..22_100);
    assert_eq!(events[0], (20_050, "probed"));
    assert_eq!(events.last(), Some(&(22_050, "suspected")));
    assert_eq!(events.len(), 6);
    assert!(!is_waiting_for(&liveness, Incarnation(4)), "the peer is already suspected");
}

/// Tests rule remove-confirmed-failures (D5): a healthy member that another one suspects for long
/// is not probed more often than a neighbour.
#[test]
fn repeated_suspicion_does_not_probe_a_peer_more_often() {
    let mut liveness = in_a_large_cluster();
    let mut probed = Vec::new();
    for ms in (20_000..22_000).step_by(TICK_MS as usize) {
        liveness.ask(&[Incarnation(4)].into(), Time(ms));
        let events = run(&mut liveness, ms..ms + 1);
        if events.iter().any(|(_, event)| *event == "probed") {
            assert!(is_waiting_for(&liveness, Incarnation(4)));
            probed.push(ms);
            let answer = Heartbeat { sent: Time(ms), echo: Some((Time(ms), 0)) };
            liveness.handle_heartbeat(&"d".into(), answer, Time(ms));
        }
        assert!(!events.iter().any(|(_, event)| *event == "suspected"));
    }
    assert_eq!(probed, [20_000, 20_500, 21_000, 21_500]);
}

/// Tests rule suspect-silent-peers (D1): on a line that loses heartbeats, distant peers get the
/// same timeout as neighbours.
#[test]
fn distant_peers_get_the_timeout_of_most_neighbours() {
    let mut liveness = in_a_large_cluster();
    liveness.peers.get_mut(&"b".into()).unwrap().timeout_factor = 2;
    liveness.handle_request_sent(&"d".into(), Time(20_000));
    let suspected = run(&mut liveness, 20_000..30_000).into_iter().find(|(_, w)| *w == "suspected");
    assert_eq!(suspected, Some((20_000 + 2 * SUSPECT_MS + TICK_MS, "suspected")));
}

/// Tests rule suspect-silent-peers (D1): a process that was suspended probes all members, because
/// they may have continued without it.
#[test]
fn a_suspended_process_probes_all_members() {
    let mut liveness = in_a_large_cluster();
    liveness.handle_pause(10_000, Time(30_000));
    liveness.handle_tick(Time(30_000));
    assert_eq!(distant_events(&mut liveness), ["probed"]);
    liveness.handle_tick(Time(30_050));
    assert_eq!(distant_events(&mut liveness), [] as [&str; 0], "no peer is suspected at once");
}

/// Tests rule suspect-silent-peers (D1): a suspected peer stays suspected when a view changes its
/// role, and is still probed.
#[test]
fn a_view_makes_neighbours_distant_and_the_other_way_round() {
    let mut liveness = in_a_large_cluster();
    for ms in (20_000..24_000).step_by(TICK_MS as usize) {
        liveness.handle_tick(Time(ms));
    }
    drain(&mut liveness);
    assert!(!liveness.answering().any(|incarnation| incarnation == Incarnation(2)));
    liveness.handle_neighbours(Some(["d".into()].into()), Time(24_000));
    liveness.handle_tick(Time(24_000));
    let sent: Vec<_> = drain(&mut liveness);
    let to_b = LivenessEvent::Send("b".into(), Heartbeat { sent: Time(24_000), echo: None });
    assert!(sent.contains(&to_b), "{sent:?}");
    // The new neighbour gets the full timeout.
    let suspected = (24_000..27_000).step_by(TICK_MS as usize).find(|ms| {
        liveness.handle_tick(Time(*ms));
        distant_events(&mut liveness).contains(&"suspected")
    });
    assert_eq!(suspected, Some(24_000 + SUSPECT_MS + TICK_MS));
    liveness.handle_neighbours(None, Time(27_000));
    assert!(liveness.is_neighbour(&"b".into()));
}
