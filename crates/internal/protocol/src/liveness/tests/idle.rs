//! A process that ticks only when its liveness asks for it.

use super::*;

const START: Time = Time(10_120);

/// A process with one neighbour, whose heartbeats arrive 3 ms after its own have left.
struct Idling {
    liveness: Liveness,
    now: Time,
    ticks: Vec<Time>,
    suspected: Option<Time>,
}

impl Idling {
    fn new() -> Self {
        let mut liveness = Liveness::new(Incarnation(1));
        liveness.handle_up(&"b".into(), Incarnation(2), START);
        Self { liveness, now: START, ticks: Vec::new(), suspected: None }
    }

    fn run(&mut self, until: Time, is_peer_alive: bool) {
        while self.now < until {
            let now = self.now;
            self.ticks.push(now);
            self.liveness.handle_tick(now);
            if drain(&mut self.liveness).iter().any(|it| matches!(it, LivenessEvent::Suspected(..)))
            {
                self.suspected = Some(now);
            }
            self.now = self.liveness.begin_idle(now).unwrap_or_else(|| now.plus(TICK_MS));
            if is_peer_alive {
                let heartbeat = Heartbeat { sent: now, echo: Some((now, 0)) };
                self.liveness.handle_heartbeat(&"b".into(), heartbeat, now.plus(3));
            }
        }
    }
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn it_ticks_only_for_heartbeats_and_stays_healthy() {
    let mut idling = Idling::new();
    idling.run(Time(12_000), true);
    assert_eq!(idling.ticks, [START, Time(10_500), Time(11_000), Time(11_500)]);
    assert_eq!((idling.liveness.local_health(), idling.suspected), (HEALTH_MIN, None));
}

/// Tests rules idle-nodes-skip-ticks (D18) and suspect-silent-peers (D1).
#[test]
fn it_suspects_a_silent_peer_as_soon_as_with_all_ticks() {
    let mut idling = Idling::new();
    idling.run(Time(12_000), true);
    idling.run(Time(15_000), false);
    let silent_ms = idling.suspected.expect("it is suspected").since(Time(11_503));
    assert!((SUSPECT_MS..=SUSPECT_MS + TICK_MS).contains(&silent_ms), "{silent_ms} ms");
    assert_eq!(idling.liveness.begin_idle(idling.now), None);
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn a_tick_is_late_by_the_time_since_the_end_of_the_idle_period() {
    for (late_ms, health) in [(TICK_LATE_MS, HEALTH_MIN), (TICK_LATE_MS + 1, HEALTH_MIN + 1)] {
        let mut idling = Idling::new();
        idling.run(Time(12_000), true);
        idling.liveness.handle_tick(idling.now.plus(late_ms));
        assert_eq!(idling.liveness.local_health(), health, "{late_ms} ms late");
    }
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn an_idle_period_ends_for_the_probe_of_a_distant_peer() {
    let mut liveness = Liveness::new(Incarnation(1));
    liveness.handle_neighbours(Some(BTreeSet::new()), START);
    liveness.handle_up(&"b".into(), Incarnation(2), START);
    liveness.handle_tick(Time(10_500));
    assert_eq!(liveness.begin_idle(Time(10_500)), Some(START.plus(HEARTBEAT_MS)));
}
