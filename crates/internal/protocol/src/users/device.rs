//! The sessions and refresh tokens of one device end together.

use std::collections::BTreeMap;

use session::{AttributeMap, Delta, DeltaBody, EndReason, Session, SessionKey, Time, Tombstone};

use crate::limits::EMPTY_DEVICE_KEPT_MS;
use crate::message::Commit;
use crate::store::Store;

/// The device that the session `key` counts for. Its refresh token decides, if that is here.
pub(super) fn device_of(store: &Store, key: SessionKey, attributes: &AttributeMap) -> SessionKey {
    if let Some(token) = attributes.started_by(key)
        && let Some(held) = store.session(token)
    {
        return held.attributes.device(token);
    }
    attributes.device(key)
}

/// The sessions and refresh tokens of a device.
pub(super) fn members_of(store: &Store, device: SessionKey) -> BTreeMap<SessionKey, &Session> {
    let founders = store.sessions_in(device.founder_range());
    let mut members = BTreeMap::new();
    for (key, session) in founders.chain(store.linked_to(device)) {
        members.insert(key, session);
        members.extend(store.linked_to(key));
    }
    members
}

/// The ends that follow from the tombstone of a device. `now` is cluster time.
// Rule device-ends (D20).
pub(super) fn ends_of_device(
    store: &Store,
    device: SessionKey,
    reason: EndReason,
    now: Time,
) -> Vec<Delta> {
    let mut ends = Vec::new();
    for (key, session) in members_of(store, device) {
        let deadline = session.header.tombstone_deadline(now);
        ends.push(Delta { key, body: DeltaBody::End(Tombstone { deadline, reason }) });
    }
    ends
}

/// True if the end of a session ends the device that it names, even if the writer had no copy. A
/// forced end does not: it may follow from a renewal that signs the other sessions out.
pub(super) const fn ends_device(reason: EndReason) -> bool {
    matches!(reason, EndReason::Logout | EndReason::MaxSessions)
}

/// The device that ends with the session of this commit.
pub(crate) fn ended_device(commit: &Commit) -> Option<SessionKey> {
    commit.edits.iter().find_map(|edit| edit.named_device(commit.key))
}

/// The deadline for the tombstone of a device that ends without one of its sessions being named.
pub(crate) fn device_deadline(store: &Store, device: SessionKey, now: Time) -> Time {
    let members = members_of(store, device).into_values();
    let deadlines = members.map(|session| session.header.tombstone_deadline(now));
    deadlines.fold(now.plus(EMPTY_DEVICE_KEPT_MS), Time::max)
}
