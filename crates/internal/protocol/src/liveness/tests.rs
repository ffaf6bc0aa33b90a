//! Heartbeats, suspicion and clock offsets.

use super::health::{HEALTH_MAX, HEALTH_MIN, HEALTHY_MS, TICK_LATE_MS};
use super::offset::OFFSET_MS_MAX;
use super::*;

mod distant;
mod idle;

fn drain(liveness: &mut Liveness) -> Vec<LivenessEvent> {
    std::iter::from_fn(|| liveness.poll_event()).collect()
}

fn is_wrong(liveness: &Liveness) -> bool {
    matches!(liveness.clock(), ClockState::Wrong { .. })
}

/// Tests rule suspect-silent-peers (D1).
#[test]
fn a_silent_peer_is_suspected_and_a_heartbeat_clears_it() {
    let mut liveness = Liveness::new(Incarnation(1));
    let name: MemberName = "b".into();
    liveness.handle_up(&name, Incarnation(2), Time(0));
    assert!(drain(&mut liveness).contains(&LivenessEvent::Reachable(name.clone(), Incarnation(2))));
    liveness.handle_tick(Time(SUSPECT_MS));
    let suspected = LivenessEvent::Suspected(name.clone(), Incarnation(2));
    assert!(!drain(&mut liveness).contains(&suspected));
    liveness.handle_tick(Time(SUSPECT_MS + 1));
    assert!(drain(&mut liveness).contains(&suspected));
    liveness.handle_tick(Time(2_050));
    assert!(!drain(&mut liveness).contains(&suspected), "reported only once");
    let heartbeat = Heartbeat { sent: Time(2_100), echo: None };
    liveness.handle_heartbeat(&name, heartbeat, Time(2_100));
    assert_eq!(drain(&mut liveness)[0], LivenessEvent::Reachable(name.clone(), Incarnation(2)));
    liveness.handle_down(&name);
    assert_eq!(drain(&mut liveness), [suspected]);
}

#[test]
fn a_peer_gets_one_probe_until_it_answers() {
    let mut liveness = Liveness::new(Incarnation(1));
    let name: MemberName = "b".into();
    liveness.handle_up(&name, Incarnation(2), Time(0));
    drain(&mut liveness);
    for ms in [400, 850] {
        liveness.probe(Incarnation(2), Time(ms));
    }
    let probe = Heartbeat { sent: Time(400), echo: None };
    assert_eq!(drain(&mut liveness), [LivenessEvent::Send(name.clone(), probe)]);
    let answer = Heartbeat { sent: Time(900), echo: Some((Time(400), 0)) };
    liveness.handle_heartbeat(&name, answer, Time(900));
    drain(&mut liveness);
    liveness.probe(Incarnation(2), Time(900));
    assert_eq!(drain(&mut liveness).len(), 1);
}

/// Tests rule wrong-clock (H3): the same three clocks, as seen from each of three nodes.
#[test]
fn the_outlier_among_three_clocks_is_wrong() {
    let clocks = [1_000_000i64, 1_000_030, 1_000_400];
    for local in 0..3 {
        let mut liveness = Liveness::new(Incarnation(local as u64));
        for peer in (0..3).filter(|peer| *peer != local) {
            let name: MemberName = ["a", "b", "c"][peer].into();
            let now = Time(clocks[local].unsigned_abs());
            let theirs = Time(clocks[peer].unsigned_abs());
            liveness.handle_up(&name, Incarnation(peer as u64), now);
            let heartbeat = Heartbeat { sent: theirs, echo: Some((now, 0)) };
            liveness.handle_heartbeat(&name, heartbeat, now);
        }
        liveness.handle_tick(Time(clocks[local].unsigned_abs()));
        assert_eq!(is_wrong(&liveness), local == 2, "seen from node {local}");
    }
}

/// Tests rule suspect-silent-peers (D1): each peer gets a heartbeat in each interval, and a new
/// peer gets one at once.
#[test]
fn bound_heartbeat_ms() {
    let mut liveness = Liveness::new(Incarnation(1));
    liveness.handle_up(&"b".into(), Incarnation(2), Time(10_000));
    let mut sent = Vec::new();
    for ms in (10_000..13_000).step_by(50) {
        liveness.handle_tick(Time(ms));
        let beats = drain(&mut liveness).into_iter();
        sent.extend(beats.filter(|e| matches!(e, LivenessEvent::Send(..))).map(|_| ms));
    }
    assert_eq!(sent, [10_000, 10_000, 10_500, 11_000, 11_500, 12_000, 12_500]);
}

/// A process with peers that send regular heartbeats from 10 s on.
struct Observer {
    liveness: Liveness,
    now: u64,
    suspected: Vec<(u64, Incarnation)>,
}

const PEERS: [&str; 6] = ["b", "c", "d", "e", "f", "g"];

impl Observer {
    fn with_peers(peers: usize) -> Self {
        let mut liveness = Liveness::new(Incarnation(1));
        for (peer, incarnation) in PEERS.iter().take(peers).zip(2..) {
            liveness.handle_up(&(*peer).into(), Incarnation(incarnation), Time(10_000));
        }
        Self { liveness, now: 10_000, suspected: Vec::new() }
    }

    /// Ticks for `for_ms`. `arrives` decides whether each heartbeat that is due arrives.
    fn run(&mut self, for_ms: u64, mut arrives: impl FnMut(&str) -> bool) {
        let until = self.now + for_ms;
        while self.now < until {
            self.now += TICK_MS;
            if self.now.is_multiple_of(HEARTBEAT_MS) {
                for peer in PEERS {
                    if arrives(peer) {
                        self.receive_heartbeat(peer);
                    }
                }
            }
            self.tick();
        }
    }

    fn receive_heartbeat(&mut self, peer: &str) {
        let heartbeat = Heartbeat { sent: Time(self.now), echo: None };
        self.liveness.handle_heartbeat(&peer.into(), heartbeat, Time(self.now));
    }

    fn pause(&mut self, ms: u64) {
        self.now += ms;
        self.liveness.handle_pause(ms, Time(self.now));
    }

    fn tick(&mut self) {
        self.liveness.handle_tick(Time(self.now));
        for event in drain(&mut self.liveness) {
            if let LivenessEvent::Suspected(_, incarnation) = event {
                self.suspected.push((self.now, incarnation));
            }
        }
    }
}

/// Tests rule suspect-silent-peers (D1).
#[test]
fn a_peer_that_dies_is_suspected_after_two_seconds_and_a_tick() {
    for peers in [1, 2, 6] {
        let mut observer = Observer::with_peers(peers);
        observer.run(60_000, |_| true);
        observer.run(10_000, |peer| peer != "b");
        assert_eq!(observer.suspected, [(70_000 + SUSPECT_MS + TICK_MS, Incarnation(2))]);
        assert_eq!(observer.liveness.local_health(), HEALTH_MIN);
    }
}

/// Tests rule suspect-silent-peers (D1): to a process that was suspended, all others seem to have
/// been silent.
#[test]
fn a_suspended_process_does_not_suspect_healthy_peers() {
    for pause_ms in [1_000, 5_000, 30_000, 3_600_000] {
        let mut observer = Observer::with_peers(6);
        observer.run(5_000, |_| true);
        observer.pause(pause_ms);
        observer.tick();
        assert_eq!(observer.liveness.local_health(), 2);
        observer.run(5_000, |_| true);
        assert_eq!(observer.suspected, [], "after {pause_ms} ms");
        // A peer that does not answer is still suspected.
        observer.run(5_000, |peer| peer != "c");
        assert_eq!(observer.suspected.len(), 1);
    }
}

/// Tests rule suspect-silent-peers (D1): after a pause of this process, a peer that crashed
/// meanwhile gets a longer timeout.
#[test]
fn a_peer_that_crashed_during_a_pause_is_suspected() {
    let mut observer = Observer::with_peers(6);
    observer.run(5_000, |_| true);
    observer.pause(5_000);
    observer.tick();
    observer.run(5_000, |peer| peer != "c");
    assert_eq!(observer.suspected, [(24_050, Incarnation(3))]);
}

/// Tests rule suspect-silent-peers (D1): each late tick worsens the local health, and time without
/// trouble improves it.
#[test]
fn bound_health() {
    let mut observer = Observer::with_peers(2);
    observer.run(5_000, |_| true);
    for late in 1..12 {
        observer.now += TICK_MS + TICK_LATE_MS;
        observer.tick();
        observer.now += TICK_MS + TICK_LATE_MS + 1;
        PEERS.iter().for_each(|peer| observer.receive_heartbeat(peer));
        observer.tick();
        assert_eq!(observer.liveness.local_health(), (HEALTH_MIN + late).min(HEALTH_MAX));
    }
    observer.now = observer.now.next_multiple_of(HEARTBEAT_MS);
    observer.run(HEALTHY_MS, |_| true);
    assert_eq!(observer.liveness.local_health(), HEALTH_MAX - 1);
    observer.run(6 * HEALTHY_MS, |_| true);
    assert_eq!(observer.liveness.local_health(), HEALTH_MIN);
    observer.run(6 * HEALTHY_MS, |_| true);
    assert_eq!(observer.liveness.local_health(), HEALTH_MIN);
    assert_eq!(observer.suspected, []);
}

/// Tests rule suspect-silent-peers (D1): two of many peers may have crashed together; if most are
/// silent, the cause is probably this process.
#[test]
fn bound_quiet_peers() {
    for (peers, dead, after_ms) in [
        (2, &["b", "c"][..], SUSPECT_MS),
        (4, &["b", "c"], SUSPECT_MS),
        (6, &["b", "c", "d"], SUSPECT_MS),
        (4, &["b", "c", "d"], 2 * SUSPECT_MS),
        (6, &["b", "c", "d", "e"], 2 * SUSPECT_MS),
        (6, &PEERS, 2 * SUSPECT_MS),
    ] {
        let mut observer = Observer::with_peers(peers);
        observer.run(10_000, |_| true);
        observer.run(60_000, |peer| !dead.contains(&peer));
        let expected =
            (2..).map(|incarnation| (20_000 + after_ms + TICK_MS, Incarnation(incarnation)));
        let expected: Vec<_> = expected.take(dead.len()).collect();
        assert_eq!(observer.suspected, expected, "{} of {peers}", dead.len());
    }
}

/// Tests rule suspect-silent-peers (D1): each of six peers loses one heartbeat in five for 10,000
/// s.
#[test]
fn one_heartbeat_in_five_may_be_lost() {
    let mut observer = Observer::with_peers(6);
    let mut state = 7_u64;
    let mut chance = |below: u64| {
        // A linear congruential generator, with Knuth's multiplier.
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % below
    };
    observer.run(10_000_000, |_| chance(5) != 0);
    assert_eq!(observer.suspected, []);
    assert_eq!(observer.liveness.local_health(), HEALTH_MIN, "losses are not a local fault");
    observer.run(TIMEOUT_FACTOR_MAX * SUSPECT_MS + TICK_MS, |peer| peer != "d" && chance(5) != 0);
    assert_eq!(observer.suspected.len(), 1, "the dead peer is suspected");
}

/// Tests rule suspect-silent-peers (D1): a partition does not raise the timeout after it has
/// healed.
#[test]
fn a_partition_does_not_raise_the_timeout() {
    let mut observer = Observer::with_peers(1);
    observer.run(20_000, |_| false);
    observer.run(1_000, |_| true);
    assert_eq!(observer.liveness.peers[&"b".into()].timeout_factor, 1);
}

/// Tests rule suspect-silent-peers (D1): once its heartbeats are regular again, a peer gets the
/// usual timeout.
#[test]
fn bound_timeout_factor_max() {
    let mut observer = Observer::with_peers(1);
    for _ in 0..9 {
        observer.run(HEARTBEAT_MS, |_| false);
        observer.run(HEARTBEAT_MS, |_| true);
    }
    assert_eq!(observer.suspected, []);
    assert_eq!(observer.liveness.peers[&"b".into()].timeout_factor, TIMEOUT_FACTOR_MAX);
    observer.run((TIMEOUT_FACTOR_MAX - 1) * STEADY_MS, |_| true);
    assert_eq!(observer.liveness.peers[&"b".into()].timeout_factor, 1);
    observer.run(STEADY_MS, |_| true);
    assert_eq!(observer.liveness.peers[&"b".into()].timeout_factor, 1);
}

/// Tests rule suspect-silent-peers (D1): a new process of a member replaces the previous one.
#[test]
fn a_successor_makes_its_predecessor_suspected() {
    let mut liveness = Liveness::new(Incarnation(1));
    liveness.handle_up(&"b".into(), Incarnation(2), Time(0));
    drain(&mut liveness);
    liveness.handle_up(&"b".into(), Incarnation(3), Time(10));
    let events = drain(&mut liveness);
    assert_eq!(events[0], LivenessEvent::Suspected("b".into(), Incarnation(2)));
    assert_eq!(events[1], LivenessEvent::Reachable("b".into(), Incarnation(3)));
    liveness.handle_down(&"b".into());
    liveness.handle_down(&"b".into());
    assert_eq!(drain(&mut liveness), [LivenessEvent::Suspected("b".into(), Incarnation(3))]);
    liveness.handle_heartbeat(&"b".into(), Heartbeat { sent: Time(20), echo: None }, Time(20));
    assert_eq!(drain(&mut liveness), [], "no connection, no heartbeat");
}

/// Tests rule wrong-clock (H3): impossible times in a heartbeat are ignored and do no harm.
#[test]
fn absurd_heartbeats_measure_nothing() {
    let numbers = [0, 1, 9_000, 1 << 48, i64::MAX as u64, 1 << 63, u64::MAX];
    for sent in numbers {
        for mine in numbers {
            for held_ms in numbers {
                let mut liveness = Liveness::new(Incarnation(9));
                liveness.handle_up(&"b".into(), Incarnation(2), Time(9_000));
                let heartbeat = Heartbeat { sent: Time(sent), echo: Some((Time(mine), held_ms)) };
                liveness.handle_heartbeat(&"b".into(), heartbeat, Time(9_000));
                liveness.handle_tick(Time(9_000));
                let measured: Vec<i64> = liveness.offsets().map(|(_, ms)| ms).collect();
                assert!(measured.iter().all(|ms| ms.unsigned_abs() <= 1 << 60));
            }
        }
    }
}

/// Tests rule wrong-clock (H3): a measurement expires.
#[test]
fn bound_offset_age() {
    let mut liveness = Liveness::new(Incarnation(2));
    liveness.handle_up(&"p".into(), Incarnation(1), Time(9_000));
    let heartbeat =
        Heartbeat { sent: Time(9_000 + OFFSET_MS_MAX + 1), echo: Some((Time(9_000), 0)) };
    liveness.handle_heartbeat(&"p".into(), heartbeat, Time(9_000));
    liveness.handle_tick(Time(9_000 + OFFSET_AGE_MS_MAX));
    assert!(is_wrong(&liveness));
    liveness.handle_tick(Time(9_001 + OFFSET_AGE_MS_MAX));
    assert!(!is_wrong(&liveness));
}

/// Tests rule wrong-clock (H3): in a slow exchange, the whole delay may have been on one way, for
/// example because a process is under load. This uncertainty does not count against any clock.
#[test]
fn a_slow_exchange_proves_less() {
    for (took_ms, ahead_ms, fault) in [
        (0, 201, true),
        (400, 400, false),
        (400, 401, true),
        (1_000, 700, false),
        (1_000, 701, true),
    ] {
        let mut liveness = Liveness::new(Incarnation(2));
        liveness.handle_up(&"p".into(), Incarnation(1), Time(9_000));
        let sent = Time(9_000 + took_ms / 2 + ahead_ms);
        let now = Time(9_000 + took_ms);
        let heartbeat = Heartbeat { sent, echo: Some((Time(9_000), 0)) };
        liveness.handle_heartbeat(&"p".into(), heartbeat, now);
        liveness.handle_tick(now);
        assert_eq!(liveness.offsets().next().map(|(_, ms)| ms), i64::try_from(ahead_ms).ok());
        assert_eq!(is_wrong(&liveness), fault, "{ahead_ms} ms in {took_ms} ms");
    }
}

/// Tests rule monotonic-time (H2): the median of the offsets, as long as they are fresh and the
/// clock was not set meanwhile.
#[test]
fn the_median_of_fresh_offsets_is_used() {
    for (ahead, expected) in [
        (&[][..], None),
        (&[700][..], Some(700)),
        (&[0, 700], Some(0)),
        (&[0, 690, 700], Some(690)),
        (&[0, 10, 700, 800], Some(10)),
    ] {
        let mut liveness = Liveness::new(Incarnation(9));
        for (name, ahead) in ["a", "b", "c", "d"].into_iter().zip(ahead) {
            liveness.handle_up(&name.into(), Incarnation(1), Time(9_000));
            let heartbeat = Heartbeat { sent: Time(9_000 + ahead), echo: Some((Time(9_000), 0)) };
            liveness.handle_heartbeat(&name.into(), heartbeat, Time(9_000));
        }
        let now = Time(9_000);
        assert_eq!(liveness.median_offset_ms(now), expected, "{ahead:?}");
        assert_eq!(liveness.median_offset_ms(now.plus(OFFSET_AGE_MS_MAX + 1)), None);
        liveness.forget_offsets();
        assert_eq!(liveness.median_offset_ms(now), None);
    }
}

/// Tests rule wrong-clock (H3): with two clocks, the younger process is wrong.
#[test]
fn with_two_clocks_the_younger_process_is_wrong() {
    for (local, peer, fault) in [(1, 2, false), (2, 1, true)] {
        let mut liveness = Liveness::new(Incarnation(local));
        liveness.handle_up(&"p".into(), Incarnation(peer), Time(9_000));
        let heartbeat = Heartbeat { sent: Time(9_500), echo: Some((Time(9_000), 0)) };
        liveness.handle_heartbeat(&"p".into(), heartbeat, Time(9_000));
        liveness.handle_tick(Time(9_000));
        assert_eq!(is_wrong(&liveness), fault);
    }
}

/// Connects two processes that exchange heartbeats without delay. The clock of the second is
/// `ahead_ms` ahead. The end of the first comes up first, so its first heartbeat is lost.
fn connect(a: &mut Liveness, b: &mut Liveness, ahead_ms: u64) -> usize {
    let (now, theirs) = (Time(9_000), Time(9_000 + ahead_ms));
    a.handle_up(&"b".into(), b.incarnation, now);
    drain(a);
    b.handle_up(&"a".into(), a.incarnation, theirs);
    let mut beats = 0;
    loop {
        let sent = |liveness: &mut Liveness| {
            let to_heartbeat = |event| match event {
                LivenessEvent::Send(_, heartbeat) => Some(heartbeat),
                LivenessEvent::Reachable(..)
                | LivenessEvent::Suspected(..)
                | LivenessEvent::Clock(_) => None,
            };
            drain(liveness).into_iter().filter_map(to_heartbeat).collect::<Vec<_>>()
        };
        let (from_a, from_b) = (sent(a), sent(b));
        if from_a.is_empty() && from_b.is_empty() {
            return beats;
        }
        beats += from_a.len() + from_b.len();
        from_a.into_iter().for_each(|heartbeat| b.handle_heartbeat(&"a".into(), heartbeat, theirs));
        from_b.into_iter().for_each(|heartbeat| a.handle_heartbeat(&"b".into(), heartbeat, now));
    }
}

/// Tests rule wrong-clock (H3): a process knows whether its clock is right as soon as it has
/// exchanged heartbeats, and does not rely on it before.
#[test]
fn a_starting_process_compares_its_clock_at_once() {
    for (ahead_ms, expected) in
        [(0, ClockState::Right), (60_000, ClockState::Wrong { cluster_ahead_ms: -60_000 })]
    {
        let (mut a, mut b) = (Liveness::new(Incarnation(1)), Liveness::new(Incarnation(2)));
        for (liveness, now) in [(&mut a, 9_000), (&mut b, 9_000 + ahead_ms)] {
            liveness.begin_clock_check(2, Time(now));
            liveness.handle_tick(Time(now));
            assert_eq!(liveness.clock(), ClockState::Unknown);
        }
        let beats = connect(&mut a, &mut b, ahead_ms);
        assert_eq!((a.clock(), b.clock()), (ClockState::Right, expected));
        assert!(beats <= 4, "{beats} heartbeats until both know");
    }
}

/// Tests rule wrong-clock (H3): a process compares its clock with a majority; a single member does
/// not wait.
#[test]
fn a_majority_of_the_clocks_is_compared() {
    let mut liveness = Liveness::new(Incarnation(9));
    liveness.begin_clock_check(1, Time(9_000));
    assert_eq!(liveness.clock(), ClockState::Right);
    liveness.begin_clock_check(5, Time(9_000));
    for (peer, expected) in [("b", ClockState::Unknown), ("c", ClockState::Right)] {
        liveness.handle_up(&peer.into(), Incarnation(2), Time(9_000));
        let heartbeat = Heartbeat { sent: Time(9_000), echo: Some((Time(9_000), 0)) };
        liveness.handle_heartbeat(&peer.into(), heartbeat, Time(9_000));
        assert_eq!(liveness.clock(), expected, "after {peer}");
    }
}

/// Tests rule wrong-clock (H3): if no member answers, the process relies on its own clock.
#[test]
fn bound_compare_ms() {
    let mut liveness = Liveness::new(Incarnation(9));
    liveness.begin_clock_check(3, Time(9_000));
    liveness.handle_tick(Time(9_000 + COMPARE_MS_MAX - 1));
    assert_eq!(drain(&mut liveness), []);
    liveness.handle_tick(Time(9_000 + COMPARE_MS_MAX));
    assert_eq!(drain(&mut liveness), [LivenessEvent::Clock(ClockState::Right)]);
}
