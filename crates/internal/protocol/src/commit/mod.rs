//! The state and the decisions of commits: who executes one, within which limits, and which
//! acknowledgements it waits for.

mod coordinator;
mod departed;
mod end;
mod forwarded;
mod group;
mod pending;
mod quorum;
mod required;

use session::{
    Delta, DeltaBody, EditError, HybridClock, Incarnation, Session, SessionHeader, SessionKey,
    SessionLimits, Time,
};

use crate::cluster::Cluster;
use crate::event::CommitOutcome;
use crate::options::Options;
use crate::outbox::Outbox;
pub(crate) use coordinator::{coordinator, next_coordinator};
pub(crate) use end::{UnprovenEnds, ends_without_copy, is_logout};
pub(crate) use forwarded::{ForwardState, ForwardedCommits};
pub(crate) use group::PendingGroup;
pub(crate) use pending::{Displaced, PendingCommit, PendingCommits, Requester, Target};
pub(crate) use quorum::Quorum;
pub(crate) use required::{is_guarded, lacks_other_owner, required_level};

/// True if a commit may still get another acknowledgement: from an owner to which the session is on
/// its way, or from one whose acknowledgement counts once this node adopts its view (rule C1).
/// Suspected owners and slots that wait for a comparison do not count, nor, for a write, an owner
/// that has stopped answering. An end waits longer, because its user wants to be sure; a guarded
/// commit waits until that owner doubts its copies. A commit that would fail waits for any owner to
/// return (rules C2, C3).
pub(crate) fn may_still_acknowledge(
    cluster: &Cluster,
    outbox: &Outbox,
    key: SessionKey,
    pending_commit: &PendingCommit,
    now: Time,
) -> bool {
    let quorum = Quorum::of(cluster);
    let got = pending_commit.acknowledged_by();
    let is_end = pending_commit.is_end();
    let able = |owner: Incarnation| {
        let last_received = cluster.last_received(owner).unwrap_or_default();
        let peer = outbox.peer(owner).filter(|peer| peer.can_acknowledge(key));
        if pending_commit.is_guarded {
            // After a silence, the links to the owners return one by one.
            let is_returning = cluster.awaits_comparison_with(owner) && !cluster.is_in_silence();
            return (is_returning || cluster.may_trust_its_copies(owner, now))
                && (peer.is_some() || !cluster.is_reachable(owner));
        }
        peer.is_some_and(|peer| is_end || !peer.is_stalled(last_received, now))
    };
    let has = |owner: Incarnation| got.iter().any(|(incarnation, _)| *incarnation == owner);
    got.iter().any(|(_, epoch)| *epoch > quorum.epoch)
        || quorum.placement.owners(key.slot()).any(|o| !has(o) && able(o))
        || pending_commit.lacks_required_acks(key, quorum)
        || pending_commit.lacks_witness(key, quorum) && !cluster.is_minority()
}

/// Limits for edits to a session that may grow by `left` bytes.
// Rule memory-pressure (M1).
pub(crate) fn limits_for(options: &Options, session: &Session, left: usize) -> SessionLimits {
    let session_bytes_max = session.size_bytes().saturating_add(left);
    let limits = configured_limits(options, session);
    SessionLimits { session_bytes_max: limits.session_bytes_max.min(session_bytes_max), ..limits }
}

/// The answer to edits that were refused under `limits`.
// Rule memory-pressure (M1).
pub(crate) fn refusal_of(
    options: &Options,
    session: &Session,
    error: EditError,
    limits: &SessionLimits,
) -> CommitOutcome {
    let configured = configured_limits(options, session).session_bytes_max;
    let fits = |bytes| limits.session_bytes_max < configured && bytes <= configured as u64;
    if matches!(error, EditError::TooLarge { bytes, .. } if fits(bytes)) {
        return CommitOutcome::Full;
    }
    CommitOutcome::Refused(error)
}

fn configured_limits(options: &Options, session: &Session) -> SessionLimits {
    let limits = options.limits;
    if session.header.is_record() { limits.for_records() } else { limits }
}

/// True if a session with this header may begin now: the clock that made it is not too far ahead,
/// and its lifetime is neither over nor too long (rules H4, T1 and T2).
pub(crate) fn may_begin(header: &SessionHeader, now: Time) -> bool {
    let created = header.created.hlc.time();
    !HybridClock::is_skewed(created, now)
        && header.has_valid_lifetime()
        && header.hard_deadline > now
}

/// The delta with `now` as the last access.
pub(crate) fn touched(mut delta: Delta, now: Time) -> Delta {
    if let DeltaBody::Fragment(change) = &mut delta.body {
        change.last_access = change.last_access.max(now);
    }
    delta
}
