//! How far the clocks of peers are ahead of ours.

use session::{SKEW_MS_MAX, Time};

/// An offset beyond two fifths of the tolerated skew counts against the clock (rule H3). Two nodes
/// that are this far off in opposite directions still accept each other's writes.
pub(super) const OFFSET_MS_MAX: u64 = SKEW_MS_MAX * 2 / 5;

/// How far a clock is ahead, measured in one exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Offset {
    /// In milliseconds.
    pub(super) ahead_ms: i64,
    /// Maximum error of the measurement, in milliseconds: half the round trip.
    pub(super) error_ms: u64,
}

impl Offset {
    /// How far the clock is ahead at least, in milliseconds, after subtracting the maximum error. A
    /// process under load answers late although its clock is right.
    pub(super) fn proven_ms(self) -> i64 {
        let proven = self.ahead_ms.unsigned_abs().saturating_sub(self.error_ms);
        i64::try_from(proven).unwrap_or(i64::MAX) * self.ahead_ms.signum()
    }
}

/// How far the peer's clock is ahead, from the four times of one exchange, as in NTP (RFC 5905
/// section 8): our clock when the request was sent (`t1`), the peer's clock when it arrived (`t2`)
/// and was answered (`t3`), and our clock when the answer arrived (`t4`). `None` if the round trip
/// took longer than a second: the error would be too large.
pub(super) fn offset(t1: Time, t2: Time, t3: Time, t4: Time) -> Option<Offset> {
    // A peer may send any numbers. Within these bounds, no sum of four of them overflows.
    let signed = |time: Time| i64::try_from(time.0).ok().filter(|ms| *ms < 1 << 60);
    let t1 = signed(t1)?;
    let t2 = signed(t2)?;
    let t3 = signed(t3)?;
    let t4 = signed(t4)?;
    let round_trip = (t4 - t1) - (t3 - t2);
    let ahead_ms = ((t2 - t1) + (t3 - t4)) / 2;
    let error_ms = round_trip.unsigned_abs().div_ceil(2);
    // The peer has measured its wait with a clock that may be slewed against ours, and is rounded.
    let shortest = -((t3 - t2) / 4).clamp(0, 1_000) - 1;
    (shortest..=1_000).contains(&round_trip).then_some(Offset { ahead_ms, error_ms })
}
