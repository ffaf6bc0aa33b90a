//! Decides which owner reports a session event. All owners notice it, and one of them reports it.

use std::collections::VecDeque;

use session::reserved::{NAMESPACE, RENEWED};
use session::{Delta, DeltaBody, EncodedValue, Incarnation, Session, SessionKey, Time, Tombstone};

use crate::cluster::Cluster;
use crate::limits::{EVENTS_HELD_MAX, EVENTS_HELD_MS};
use crate::session_events::{SessionChange, SessionDetails, SessionEvent};
use crate::store::{StateRef, Store};
use crate::unavailable::OutsideHolders;
use crate::users::is_refresh_token;

/// The session events that this shard notices.
// Rule one-owner-reports (D11).
#[derive(Clone, Hash)]
pub(crate) struct Reporter {
    /// False until the application asks for events.
    pub(crate) is_enabled: bool,
    /// Events that other owners should have reported.
    held: VecDeque<HeldEvent>,
    /// True if members have appeared or failed, so that this node may have to report some.
    are_due: bool,
}

#[derive(Clone, Hash)]
struct HeldEvent {
    noticed: Time,
    /// The latest owner that had caught up at that time. Later ones may not know of the event.
    latest: Incarnation,
    /// True if this node has caused it.
    is_own: bool,
    event: SessionEvent,
}

impl Reporter {
    pub(crate) const fn new(is_enabled: bool) -> Self {
        Self { is_enabled, held: VecDeque::new(), are_due: false }
    }

    /// The view has changed, or which members answer.
    pub(crate) const fn handle_members_changed(&mut self) {
        self.are_due = true;
    }

    /// The event for a session that is new here. While this node is catching up or logs return,
    /// most of them are old.
    pub(crate) fn creation_event(
        &self,
        store: &Store,
        cluster: &Cluster,
        outside_holders: &OutsideHolders,
        key: SessionKey,
        now: Time,
    ) -> Option<SessionEvent> {
        if !self.is_enabled {
            return None;
        }
        let session = store.session(key)?;
        let created = session.header.created.hlc.time();
        let is_recent = created.plus(EVENTS_HELD_MS) > cluster.clock_state.to_cluster(now);
        let is_new =
            is_recent || cluster.is_authoritative_for(key) && !outside_holders.awaits_logs();
        is_new.then(|| SessionEvent::of(key, SessionChange::Created, session))
    }

    /// The event that this delta will cause if it ends a session; `None` if this node knows of its
    /// end, or cannot know whether that is recent.
    pub(crate) fn end_event(
        &self,
        store: &Store,
        cluster: &Cluster,
        delta: &Delta,
    ) -> Option<SessionEvent> {
        let DeltaBody::End(Tombstone { reason, .. }) = delta.body else { return None };
        if !self.is_enabled {
            return None;
        }
        let key = delta.key;
        let change = SessionChange::Ended(reason);
        match store.get(key) {
            Some(StateRef::Alive(session)) => Some(SessionEvent::of(key, change, session)),
            Some(StateRef::Ended(_)) => None,
            None if key.is_device() => None,
            // While this node is catching up, most of the ends that it learns are old.
            None => {
                let event = SessionEvent { key, change, details: None };
                cluster.is_authoritative_for(key).then_some(event)
            }
        }
    }

    /// Returns the event if this node reports it, as the first owner that answers. Otherwise keeps
    /// it for a while, in case that owner fails. `is_own` is true if this node has caused it.
    pub(crate) fn note(
        &mut self,
        cluster: &Cluster,
        event: SessionEvent,
        is_own: bool,
        now: Time,
    ) -> Option<SessionEvent> {
        if !self.is_enabled {
            return None;
        }
        // Owners in later layouts may still be catching up, and then do not notice every event.
        let noticing = cluster.placement.oldest_layout_owners(event.key.slot());
        let latest = noticing.max().unwrap_or(cluster.local);
        let noticed = HeldEvent { noticed: now, latest, is_own, event };
        if must_report(cluster, &noticed) {
            return Some(noticed.event);
        }
        if self.held.len() >= EVENTS_HELD_MAX {
            self.held.pop_front();
        }
        self.held.push_back(noticed);
        None
    }

    /// Returns the events of owners that have failed, and forgets old ones. An event may then be
    /// reported twice. One can only be missing if further owners fail or catch up at the same time.
    pub(crate) fn handle_tick(&mut self, cluster: &Cluster, now: Time) -> Vec<SessionEvent> {
        while self.held.front().is_some_and(|held| now.since(held.noticed) > EVENTS_HELD_MS) {
            self.held.pop_front();
        }
        if !std::mem::take(&mut self.are_due) {
            return Vec::new();
        }
        let (due, held): (VecDeque<_>, _) =
            self.held.drain(..).partition(|held| must_report(cluster, held));
        self.held = held;
        due.into_iter().map(|held| held.event).collect()
    }
}

impl SessionEvent {
    /// The event for this change to `session`.
    pub(crate) fn of(key: SessionKey, change: SessionChange, session: &Session) -> Self {
        let details = SessionDetails {
            user: session.header.user.clone(),
            namespace: session.attributes.register(NAMESPACE).map(EncodedValue::from),
            is_refresh_token: is_refresh_token(&session.attributes),
            is_renewal: session.attributes.register(RENEWED).is_some(),
        };
        Self { key, change, details: Some(details) }
    }
}

/// True if this node is the first owner that answers, among those that know of the event. While
/// owners change, they may disagree about that, so the node that has caused it reports it too.
fn must_report(cluster: &Cluster, held: &HeldEvent) -> bool {
    let local = cluster.local;
    let answers = |owner: &Incarnation| {
        *owner == local || (*owner <= held.latest && cluster.is_reachable(*owner))
    };
    (held.is_own && cluster.view.layouts.len() > 1)
        || cluster.placement.owners(held.event.key.slot()).find(answers) == Some(local)
}
