//! Chooses whether a stopping member hands its sessions over, or keeps them in its log.
// Rule keep-share-without-room (M4).

use std::time::Duration;

use protocol::{Member, MemoryUse, View};

use crate::inputs::{Stop, StopCause};
use crate::knowledge::Knowledge;

/// A member that may lack successors first waits this long to hear of those that stop with it.
pub(crate) const ANNOUNCE_WAIT: Duration = Duration::from_millis(200);

/// Members that stop together choose in the order of their names. None waits longer for its turn.
pub(crate) const TURN_WAIT: Duration = Duration::from_secs(2);

/// A leader with an earlier wire version would remove a member that has kept its share.
const AWAITING_WIRE_VERSION: u8 = 8;

/// What a stopping member does with its share of the sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    HandOver,
    Keep,
}

/// The choice of a member that began to stop `waited` ago; `None` while it must wait.
pub(crate) fn choose(known: &Knowledge, stop: Stop, waited: Duration) -> Option<Share> {
    let view = known.cluster.view()?;
    if !known.writes_log {
        return Some(Share::HandOver);
    }
    // No transition ends while a member is away.
    if !known.kept_shares.awaited().is_empty() {
        return Some(Share::Keep);
    }
    let mut others = Vec::from_iter(&view.members);
    others.retain(|it| it.name != known.local.name && !it.leaving && known.suspected.answers(it));
    let can_await = |member: &&Member| {
        member.version >= AWAITING_WIRE_VERSION && known.peers.log_report(&member.name).is_some()
    };
    if stop.cause == StopCause::Operator
        || !others.iter().all(can_await)
        || have_room(known, stop, view, &others, 1)
    {
        return Some(Share::HandOver);
    }
    if waited < ANNOUNCE_WAIT {
        return None;
    }
    let stops = |it: &&Member| known.peers.status(&it.name).is_some_and(|it| it.is_stopping);
    if others.iter().all(stops) {
        return Some(Share::Keep);
    }
    if waited < TURN_WAIT && others.iter().any(|it| stops(it) && it.name < known.local.name) {
        return None;
    }
    Some(if have_room(known, stop, view, &others, others.len()) {
        Share::HandOver
    } else {
        Share::Keep
    })
}

/// True if each of the `others` has room in a cluster of `remaining` members.
fn have_room(
    known: &Knowledge,
    stop: Stop,
    view: &View,
    others: &[&Member],
    remaining: usize,
) -> bool {
    let Some(layout) = view.layouts.first() else { return true };
    let own = known.observed.memory;
    let mut reported =
        others.iter().filter_map(|it| known.observed.connections.get(&it.name)?.memory);
    let has_room = |memory: MemoryUse| {
        // The report of a peer may be from before the last handover.
        let bytes = stop.lasting_bytes.unwrap_or_else(|| memory.bytes.max(own.bytes));
        MemoryUse { bytes, ..memory }.has_room_among(remaining, layout)
    };
    if others.is_empty() { has_room(own) } else { reported.all(has_room) }
}
