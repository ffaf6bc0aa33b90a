//! What the number of a request or a batch stands for.
//!
//! Four kinds of message have no variant of their own on the wire. They are ordinary messages whose
//! number lies in a reserved range:
//!
//! ```text
//! message                number      is
//! Fetch, Fetched         0           a probe, and its answer
//! Fetched                2^62 + n    the notice that the answer to request n may be old
//! Fetch, Need, answers   2^63 + t    a barrier that was sent at the time t, and its answer
//! Deltas, Ack            2^62 + n    batch n of touches, and its acknowledgement
//! ```

use session::Time;

const SECOND_RANGE: u64 = 1 << 62;
const THIRD_RANGE: u64 = 1 << 63;

/// The meaning of the number of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Number {
    /// Its answer shows only that an owner is reachable (rule N2).
    Probe,
    /// A read, a request of a comparison, or a batch of the outbox. They count from 1.
    Ordinary(u64),
    /// The next answer to this read may lack writes (rule N7).
    StaleNotice(u64),
    /// Its answer arrives behind those to all requests from before this time (rule B7).
    Barrier(Time),
    /// A batch of touches (rule E5).
    Touches(u64),
}

impl Number {
    pub(crate) const fn of_request(number: u64) -> Self {
        match number {
            0 => Self::Probe,
            1..SECOND_RANGE => Self::Ordinary(number),
            SECOND_RANGE..THIRD_RANGE => Self::StaleNotice(number - SECOND_RANGE),
            THIRD_RANGE.. => Self::Barrier(Time(number - THIRD_RANGE)),
        }
    }

    pub(crate) const fn of_batch(number: u64) -> Self {
        match number {
            0..SECOND_RANGE => Self::Ordinary(number),
            SECOND_RANGE.. => Self::Touches(number - SECOND_RANGE),
        }
    }

    pub(crate) const fn encode(self) -> u64 {
        match self {
            Self::Probe => 0,
            Self::Ordinary(number) => number,
            Self::StaleNotice(number) | Self::Touches(number) => SECOND_RANGE + number,
            Self::Barrier(sent) => THIRD_RANGE | sent.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_keeps_its_range_of_the_wire() {
        let requests = [
            (0, Number::Probe),
            (7, Number::Ordinary(7)),
            ((1 << 62) + 7, Number::StaleNotice(7)),
            ((1 << 63) + 7, Number::Barrier(Time(7))),
        ];
        for (encoded, number) in requests {
            assert_eq!((Number::of_request(encoded), number.encode()), (number, encoded));
        }
        for (encoded, number) in [(7, Number::Ordinary(7)), ((1 << 62) + 7, Number::Touches(7))] {
            assert_eq!((Number::of_batch(encoded), number.encode()), (number, encoded));
        }
    }
}
