//! Reads `[limits]`. The bounds are wide: they exclude values that cannot work and typing errors,
//! but not unusual choices.

use std::ops::RangeInclusive;
use std::time::Duration;

use protocol::limits::{
    FRAME_BYTES_MAX, OUTBOX_SESSIONS_MAX, REPAIR_BYTES_PER_SECOND, REPAIR_INTERVAL_MS,
};

use super::check::Checker;
use super::error::Fault;
use super::memory::Memory;
use super::section::LimitsSection;
use super::units::{ByteSize, HOUR, MILLISECOND};

pub(super) const MEMORY: &str = "limits.memory";

/// Minimum memory for sessions, in bytes. Below it, a few sessions of maximum size fill it.
const MEMORY_BYTES_MIN: u64 = 16 << 20;

/// A frame must have room for a session of maximum size and its envelope.
const FRAME_BYTES: RangeInclusive<u64> = 512 << 10..=FRAME_BYTES_MAX as u64;

const LANE_BYTES: RangeInclusive<u64> = 64 << 10..=1 << 30;

/// At least two connections with each of 63 peers, and as many again while they are replaced.
const CONNECTIONS: RangeInclusive<usize> = 256..=65_536;

const HANDSHAKES: RangeInclusive<usize> = 1..=65_536;

/// Bytes per second. With less, the transfer of one session of maximum size takes seconds.
const REPAIR_RATE: RangeInclusive<u64> = 64 << 10..=16 << 30;

const _: () = assert!(*FRAME_BYTES.start() >= 2 * session::SESSION_BYTES_MAX as u64);
const _: () = assert!(*FRAME_BYTES.start() > protocol::limits::PART_BYTES_MAX as u64 + 2);
const _: () = assert!(*CONNECTIONS.start() >= 4 * (super::cluster::MEMBERS_MAX - 1));

pub(super) fn read(checker: &mut Checker<'_>) -> LimitsSection {
    let memory = checker.get(MEMORY).unwrap_or(Memory::Auto);
    if matches!(memory, Memory::Bytes(..MEMORY_BYTES_MIN)) {
        let fault = Fault::out_of_bounds(ByteSize(MEMORY_BYTES_MIN), "the machine's memory");
        checker.refuse(MEMORY, fault);
    }
    let defaults = transport::Limits::default();
    let limits = LimitsSection {
        memory,
        outbox_sessions_max: checker
            .count("limits.outbox_sessions_max", 100..=10_000_000)
            .unwrap_or(OUTBOX_SESSIONS_MAX),
        frame_bytes_max: checker
            .size("limits.frame_bytes_max", FRAME_BYTES)
            .unwrap_or(FRAME_BYTES_MAX),
        lane_queue_bytes_max: checker
            .size("limits.lane_queue_bytes_max", LANE_BYTES)
            .unwrap_or(defaults.lane_queue_bytes_max),
        lane_inbox_bytes_max: checker
            .size("limits.lane_inbox_bytes_max", LANE_BYTES)
            .unwrap_or(defaults.lane_inbox_bytes_max),
        connections_max: checker
            .count("limits.connections_max", CONNECTIONS)
            .unwrap_or(defaults.connections_max),
        handshakes_max: checker
            .count("limits.handshakes_max", HANDSHAKES)
            .unwrap_or(defaults.handshakes_max),
        handshakes_before_retry: checker
            .count("limits.handshakes_before_retry", HANDSHAKES)
            .unwrap_or(defaults.handshakes_before_retry),
        repair_interval: checker.duration(
            "limits.repair_interval",
            Duration::from_millis(REPAIR_INTERVAL_MS),
            100 * MILLISECOND..=HOUR,
        ),
        repair_bytes_per_second: checker
            .bytes("limits.repair_bytes_per_second", REPAIR_RATE)
            .unwrap_or(REPAIR_BYTES_PER_SECOND),
    };
    if limits.handshakes_before_retry > limits.handshakes_max {
        checker.contradict(
            ("limits.handshakes_before_retry", &limits.handshakes_before_retry, "is more than"),
            ("limits.handshakes_max", &limits.handshakes_max, "is less than"),
            "client addresses would never be validated; make \
             limits.handshakes_before_retry at most limits.handshakes_max",
        );
    }
    limits
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_protocol_and_the_transport_agree_on_the_longest_frame() {
        assert_eq!(super::FRAME_BYTES_MAX, transport::Limits::default().frame_bytes_max);
    }
}
