use super::pauses::{RECOVERY_MS_MAX, RECOVERY_MS_MIN};
use super::*;
use crate::fencing::FencingPolicy;
use crate::limits::{PAUSE_MS, TICK_MS};
use crate::liveness::HEARTBEAT_LATE_MS;

const PEER: Incarnation = Incarnation(2);

/// The member `a` of two, which has just had a tick and a heartbeat of `b`.
struct Process {
    standing: Standing,
    now: Time,
}

impl Process {
    fn new() -> Self {
        let (own, now) = (Incarnation(1), Time(100_000));
        let mut view = View::fixed(["a".into(), "b".into()], Copies::All);
        view.started(&"a".into(), own);
        view.started(&"b".into(), PEER);
        let fencing = Fencing::new("a".into(), FencingPolicy::Withdraw, &view, None);
        let mut process = Self { standing: Standing::new(own, fencing), now };
        process.standing.handle_view(&view, Some(own), now);
        process.standing.handle_up(&"b".into(), PEER, now);
        process.standing.handle_tick(now);
        process.hear();
        process.events();
        process
    }

    fn hear(&mut self) {
        self.standing.handle_heartbeat(
            &"b".into(),
            Heartbeat { sent: self.now, echo: None },
            self.now,
        );
    }

    fn tick_after(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
        self.standing.handle_tick(self.now);
    }

    fn events(&mut self) -> Vec<StandingEvent> {
        std::iter::from_fn(|| self.standing.poll_event()).collect()
    }

    fn has_changed(&mut self, is_expected: impl Fn(&TrustChange) -> bool) -> bool {
        self.events().iter().any(|it| matches!(it, StandingEvent::Trust(it) if is_expected(it)))
    }

    fn is_recovering_after(&self, ms: u64) -> bool {
        self.standing.is_recovering(self.now.plus(ms))
    }
}

const fn is_silence(change: &TrustChange) -> bool {
    matches!(change, TrustChange::SilenceBegan { .. })
}

#[test]
fn bound_pause_ms() {
    for (gap_ms, has_paused) in [(PAUSE_MS, false), (PAUSE_MS + 1, true)] {
        let mut process = Process::new();
        process.tick_after(gap_ms);
        assert_eq!(process.has_changed(|it| *it == TrustChange::Resumed(gap_ms)), has_paused);
        assert_eq!(process.is_recovering_after(0), has_paused);
    }
}

#[test]
fn bound_recovery_ms_min() {
    let mut process = Process::new();
    process.tick_after(PAUSE_MS + 1);
    assert!(process.is_recovering_after(RECOVERY_MS_MIN - 1), "a broken link may look alive");
    process.tick_after(RECOVERY_MS_MIN);
    assert!(!process.is_recovering_after(0));
    process.standing.handle_down(&"b".into(), process.now);
    assert!(!process.is_recovering_after(0), "a finished recovery does not resume");
}

#[test]
fn bound_recovery_ms_max() {
    let mut process = Process::new();
    process.tick_after(PAUSE_MS + 1);
    process.standing.handle_down(&"b".into(), process.now);
    assert!(process.is_recovering_after(RECOVERY_MS_MAX - 1));
    assert!(!process.is_recovering_after(RECOVERY_MS_MAX));
}

#[test]
fn a_pause_makes_no_peer_a_suspect() {
    let mut process = Process::new();
    process.tick_after(60_000);
    assert!(process.standing.unreachable().is_empty());
}

#[test]
fn another_pause_restarts_the_recovery() {
    let mut process = Process::new();
    process.tick_after(PAUSE_MS + 1);
    process.tick_after(PAUSE_MS + 1);
    assert!(process.is_recovering_after(RECOVERY_MS_MIN - 1));
}

/// It has waited in the socket, and says nothing of the time since.
#[test]
fn a_heartbeat_before_the_first_tick_does_not_hide_a_pause() {
    let mut process = Process::new();
    process.now = process.now.plus(PAUSE_MS + 1);
    process.hear();
    assert!(process.has_changed(is_silence));
    assert!(process.is_recovering_after(0));
}

#[test]
fn a_message_from_before_a_pause_ends_no_silence() {
    let mut process = Process::new();
    process.now = process.now.plus(PAUSE_MS + 1);
    process.standing.review(process.now);
    process.standing.handle_received(&"b".into(), process.now);
    process.tick_after(0);
    assert!(!process.has_changed(|it| matches!(it, TrustChange::SilenceEnded { .. })));
}

/// The driver reports messages only with the next tick, which may be late.
#[test]
fn a_message_counts_from_the_tick_before_it() {
    let mut process = Process::new();
    process.tick_after(TICK_MS);
    let before = process.now;
    process.now = before.plus(HEARTBEAT_LATE_MS);
    process.standing.handle_received(&"b".into(), process.now);
    process.tick_after(0);
    let events = process.events();
    assert!(events.contains(&StandingEvent::Trust(TrustChange::Contact(Some(before)))));
    assert!(events.iter().any(|it| matches!(it, StandingEvent::Trust(it) if is_silence(it))));
}

#[test]
fn the_shards_doubt_before_they_learn_that_a_peer_is_lost() {
    let mut process = Process::new();
    process.standing.handle_down(&"b".into(), process.now);
    let events = process.events();
    let [.., StandingEvent::Trust(change), StandingEvent::Liveness(lost)] = events.as_slice()
    else {
        panic!("{events:?}");
    };
    assert!(is_silence(change));
    assert_eq!(*lost, LivenessEvent::Suspected("b".into(), PEER));
}

#[test]
fn skipped_time_is_neither_a_pause_nor_a_silence() {
    let mut process = Process::new();
    process.now = process.now.plus(60_000);
    process.standing.handle_skipped_time(60_000, process.now);
    process.tick_after(TICK_MS);
    assert!(!process.has_changed(|it| !matches!(it, TrustChange::Contact(_))));
    assert!(process.standing.unreachable().is_empty());
}
