//! Chooses the owner that executes a commit.

use session::{Incarnation, Time};

use super::forwarded::OutgoingCommit;
use crate::cluster::Cluster;
use crate::limits::{FORWARD_WITHOUT_PROBE_MS, STALLED_MS};
use crate::message::{Commit, Lifecycle};
use crate::options::Options;
use crate::outbox::{Outbox, PeerOutbox};
use crate::users::creates_sole_session;

/// The owner that should execute these edits: this node if it may stamp, else the first
/// reachable owner that `may_ask` accepts. Owners in the oldest layout come first, because they
/// have caught up; leaving owners come last. Edits that wait for the first owner go there,
/// leaving or not, because not every node learns of that at the same time.
// Rules owners-write (N2), drain-then-leave (V12).
pub(crate) fn coordinator(
    cluster: &Cluster,
    options: &Options,
    commit: &Commit,
    may_ask: impl Fn(Incarnation) -> bool,
) -> Option<Incarnation> {
    let conditional = is_conditional(options, commit);
    // An owner that has passed a list on must not take it back at once (rule N4).
    let is_able = cluster.can_coordinate(commit.key)
        && (commit.lifecycle != Lifecycle::List || may_ask(cluster.local));
    if is_able && !conditional {
        return Some(cluster.local);
    }
    let able = |owner: &Incarnation| match *owner == cluster.local {
        true => is_able,
        false => cluster.is_reachable(*owner) && may_ask(*owner),
    };
    let owners = || cluster.placement.owners(commit.key.slot());
    // A leaving owner may be gone before the edits arrive over a slow line, and then their
    // outcome is unknown.
    let stays = |owner: &Incarnation| !cluster.view.is_leaving(*owner);
    let staying = || owners().filter(stays).find(able);
    if waits_for_first_owner(options, commit) { None } else { staying() }
        .or_else(|| owners().find(able))
}

/// The owner that gets a forwarded commit now; `None` until one answers a probe. It may be this
/// node.
// Rule owners-write (N2).
pub(crate) fn next_coordinator(
    cluster: &Cluster,
    options: &Options,
    outbox: &Outbox,
    outgoing: &OutgoingCommit,
    now: Time,
) -> Option<Incarnation> {
    let commit = &outgoing.commit;
    let may_ask = |owner: Incarnation| outgoing.may_ask(owner, now);
    let answers = |owner: Incarnation| {
        let recently = now.minus(FORWARD_WITHOUT_PROBE_MS);
        let since = outgoing.probed_at.map_or(recently, |probed| probed.min(recently));
        was_heard_since(cluster, owner, since) && !cluster.owes_answer(owner)
    };
    let best = coordinator(cluster, options, commit, may_ask);
    // The read of this request has asked only that owner. Another may have just stopped.
    let asked = cluster.likeliest_owner(commit.key, &commit.context, options.user_limit.is_some());
    if let Some(asked) = asked.filter(|it| answers(*it) && may_ask(*it))
        && best != Some(cluster.local)
        && !is_conditional(options, commit)
        && !cluster.view.is_leaving(asked)
    {
        return Some(asked);
    }
    let needs_no_probe = waits_for_first_owner(options, commit);
    if best.is_some_and(|best| needs_no_probe || best == cluster.local || answers(best)) {
        return best;
    }
    // Conditional edits wait for the first owner until it is suspected; sign-ins that may end
    // another session, only until it had time to answer a probe.
    let other = if creates_sole_session(commit) {
        sole_creator(cluster, options, outbox, outgoing, now)
    } else if is_conditional(options, commit)
        && outgoing.probed_at.is_none_or(|at| now.since(at) < FORWARD_WITHOUT_PROBE_MS)
    {
        None
    } else {
        coordinator(cluster, options, commit, |owner| may_ask(owner) && answers(owner))
    };
    // An owner that is leaving gets them only if no other owner may (rule V12).
    let leaves = |owner: Incarnation| cluster.view.is_leaving(owner);
    other.filter(|other| !leaves(*other) || best.is_some_and(leaves))
}

/// The owner that creates a sole session; `None` until that owner answers a probe. All nodes must
/// choose the same owner, so each owner gets its time to answer before a later one is chosen.
// Rule sole-session (D14).
fn sole_creator(
    cluster: &Cluster,
    options: &Options,
    outbox: &Outbox,
    outgoing: &OutgoingCommit,
    now: Time,
) -> Option<Incarnation> {
    let commit = &outgoing.commit;
    let creator = coordinator(cluster, options, commit, |owner| {
        let stalled_ms = outbox.peer(owner).map_or(STALLED_MS, PeerOutbox::stalled_ms);
        let has_had_time = now.since(outgoing.began) >= stalled_ms;
        outgoing.may_ask(owner, now)
            && (!has_had_time || was_heard_since(cluster, owner, outgoing.began))
    })?;
    let since = outgoing.began.min(now.minus(FORWARD_WITHOUT_PROBE_MS));
    (creator == cluster.local || was_heard_since(cluster, creator, since)).then_some(creator)
}

fn was_heard_since(cluster: &Cluster, owner: Incarnation, since: Time) -> bool {
    cluster.last_received(owner).is_some_and(|at| at >= since)
}

/// True if the first owner executes this commit, because two owners at once could each accept
/// an edit that depends on the other, or the last session that is allowed.
// Rules session-limit (D9), sole-session (D14).
fn is_conditional(options: &Options, commit: &Commit) -> bool {
    commit.edits.iter().any(session::Edit::is_conditional)
        || creates_sole_session(commit)
        || (options.user_limit.is_some()
            && commit.lifecycle.header().is_some_and(|header| header.user.is_some()))
}

/// True if a conditional commit waits for the first owner until that is suspected. Surplus
/// sessions are ended later anyway, so a sign-in that needs no refusal goes to the next owner.
fn waits_for_first_owner(options: &Options, commit: &Commit) -> bool {
    let refuses = options.user_limit.is_some_and(|limit| limit.refuses);
    commit.edits.iter().any(session::Edit::is_conditional)
        || (refuses && is_conditional(options, commit))
}
