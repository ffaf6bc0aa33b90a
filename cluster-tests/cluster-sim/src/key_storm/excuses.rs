//! What the reference of the port excuses: for which fault, on which node, and for how long.

use std::time::Duration;

use super::Fault;
use super::burst::Call;
use crate::choices::SECOND;
use crate::cluster::Mode;

/// A running node gets a write that it has missed within this time. It also outlasts the lock of a silent node.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(4);

/// A node notices a pause of this length, and then catches up before it answers.
const NOTICED_PAUSE: Duration = SECOND;

/// The circumstances of one round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Excuses {
    pub(super) mode: Mode,
    pub(super) disruption: Option<Disruption>,
}

/// A fault as it has happened.
#[derive(Clone, Copy, Debug)]
pub(super) struct Disruption {
    pub(super) fault: Fault,
    /// The node that has crashed, paused or left.
    pub(super) node: usize,
    /// True if the others have removed that node during its pause.
    pub(super) was_removed: bool,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) healed: Duration,
}

impl Excuses {
    /// True if the process was gone when the call was due.
    pub(super) fn was_never_sent(&self, call: &Call) -> bool {
        let Some(Disruption { fault, node, began, .. }) = self.disruption else { return false };
        matches!(fault, Fault::Crash | Fault::Leave)
            && call.node == node
            && call.sent > began
            && call.answer.is_none()
    }

    pub(super) fn may_fail(&self, call: &Call) -> bool {
        self.disruption_of(call).is_some()
    }

    /// "A slow node may serve old data": `write` may have succeeded without the node that serves `read`.
    pub(super) fn may_miss(&self, read: &Call, write: &Call) -> bool {
        let Some(Disruption { fault, node, was_removed, began, ended, .. }) =
            self.disruption_of(write)
        else {
            return false;
        };
        // A node without a copy asks an owner, which may be the slow node. So does a node that was
        // removed during its pause, and the owners may still lack its own writes.
        let may_ask = self.mode == Mode::PrimaryBackup || (was_removed && read.node == node);
        if read.is_final || (read.node == write.node && !may_ask) {
            return false;
        }
        let written = self.end_of(write);
        match fault {
            Fault::Crash | Fault::Join | Fault::Leave => false,
            Fault::Loss => read.sent < written + CATCHES_UP_WITHIN,
            // The node catches up first (rule N7), unless the read has begun before the pause.
            Fault::Pause
                if ended - began >= NOTICED_PAUSE && written < ended && read.sent > began =>
            {
                false
            }
            Fault::Pause => {
                (may_ask || read.node == node || write.node == node)
                    && self.end_of(read) >= ended
                    && read.sent < written.max(ended) + CATCHES_UP_WITHIN
            }
        }
    }

    /// The same for the write that has created the key.
    pub(super) fn may_miss_creation(&self, read: &Call, creation: &Call) -> bool {
        let Some(Disruption { fault, node, began, ended, .. }) = self.disruption else {
            return false;
        };
        // Even a read that has begun before the pause asks again before it calls a key absent (rule N7).
        let is_noticed =
            fault == Fault::Pause && read.node == node && ended - began >= NOTICED_PAUSE;
        self.may_miss(read, creation) && !(is_noticed && self.end_of(creation) < ended)
    }

    /// True if the call may have run while another one had the turn of its key.
    pub(super) fn may_lack_turn(&self, call: &Call) -> bool {
        let Some(Disruption { fault, ended, .. }) = self.disruption_of(call) else { return false };
        match fault {
            // The restart is a join.
            Fault::Crash => self.end_of(call) >= ended,
            // Lost packets make a node seem frozen.
            Fault::Pause | Fault::Loss | Fault::Join | Fault::Leave => true,
        }
    }

    /// When the call got its answer, or lost its node.
    pub(super) fn end_of(&self, call: &Call) -> Duration {
        match (&call.answer, self.disruption) {
            (Some((answered, _)), _) => *answered,
            (None, Some(disruption)) => disruption.began.max(call.sent),
            (None, None) => call.sent,
        }
    }

    /// The fault, if the call ran during it or during the recovery from it.
    fn disruption_of(&self, call: &Call) -> Option<Disruption> {
        let disruption = self.disruption?;
        let overlaps = self.end_of(call) >= disruption.began
            && call.sent < disruption.healed + CATCHES_UP_WITHIN;
        (overlaps && !call.is_final).then_some(disruption)
    }
}
