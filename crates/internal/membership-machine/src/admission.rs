//! When a process that has just become a member lets its first requests in.

use std::time::Duration;

use protocol::Layout;

use crate::knowledge::Knowledge;
use crate::output::{Action, Output};

/// The first members wait this long for a second one to catch up. That takes a few round trips and
/// syncs, unless the node cannot join at all, or has much to copy.
const SECOND_MEMBER_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Admission {
    /// When this process first was a member.
    member_since: Option<Duration>,
    is_done: bool,
}

impl Admission {
    /// Lets the first requests in, unless they would be served better in a moment.
    // Rule unrestored-is-not-absent (J7).
    pub(crate) fn advance(&mut self, known: &Knowledge, awaits_restore: bool, output: &mut Output) {
        if self.is_done || !known.is_member() {
            return;
        }
        let since = *self.member_since.get_or_insert(known.observed.now);
        if !awaits_restore && !awaits_second_member(known, since) {
            self.is_done = true;
            output.push(Action::AdmitRequests);
        }
    }
}

/// True while a single member has all sessions, although another node is about to take copies. A
/// crash of that member would lose a write, or keep it unavailable for seconds.
// Rule first-member-waits (G10).
fn awaits_second_member(known: &Knowledge, since: Duration) -> bool {
    let layout = known.shard_view.get().and_then(|view| view.layouts.first());
    layout.map(Layout::owners_per_slot) == Some(1)
        && known.now() < since + SECOND_MEMBER_WAIT
        && !known.observed.connections.is_empty()
}
