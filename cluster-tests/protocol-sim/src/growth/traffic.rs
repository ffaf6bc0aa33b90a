//! The frames sent, by purpose.

use std::ops::Sub;

use protocol::Lane;
use protocol::wire::Frame;

use super::Rate;

/// Length prefix of each frame, in bytes.
const HEADER_BYTES: usize = 4;

/// The number and size of some frames.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameCount {
    messages: u64,
    bytes: u64,
}

/// All frames sent, by all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// Frames that requests wait for.
    pub(crate) live: FrameCount,
    /// Frames of comparisons, including the data they transfer.
    pub(crate) repair: FrameCount,
    pub(crate) heartbeats: FrameCount,
}

impl FrameCount {
    /// The average per write or per second.
    pub(crate) fn per(self, count: f64) -> Rate {
        Rate { messages: self.messages as f64 / count, bytes: self.bytes as f64 / count }
    }
}

impl Traffic {
    /// Counts a whole frame, although the transport may leave out its address.
    pub(crate) fn count(&mut self, lane: Option<Lane>, frame: &Frame) {
        let flow = match lane {
            Some(Lane::Live) => &mut self.live,
            Some(Lane::Bulk) => &mut self.repair,
            None => &mut self.heartbeats,
        };
        flow.messages += 1;
        flow.bytes += (HEADER_BYTES + frame.encode().len()) as u64;
    }
}

impl Sub for FrameCount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { messages: self.messages - other.messages, bytes: self.bytes - other.bytes }
    }
}
