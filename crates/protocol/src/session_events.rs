//! Events in the life of sessions, for the application. All owners notice an event, and one of them
//! reports it.

use std::collections::VecDeque;

use session::{
    Delta, DeltaBody, EncodedValue, EndReason, Incarnation, Session, SessionKey, Time, Timestamp,
    Tombstone, UserName,
};

use crate::event::Event;
use crate::limits::{EVENTS_HELD_MAX, EVENTS_HELD_MS};
use crate::node::Node;
use crate::rules::Rule;
use crate::store::StateRef;
use crate::users::{NAMESPACE, RENEWED, is_refresh_token};

/// An event in the life of a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SessionEvent {
    /// The key of the session.
    pub key: SessionKey,
    /// What happened.
    pub change: SessionChange,
    /// `None` if the reporting owner has never had the session.
    pub details: Option<SessionDetails>,
}

/// What an owner knows of the session of an event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SessionDetails {
    /// The signed-in user.
    pub user: Option<UserName>,
    /// The value of the attribute [`NAMESPACE`].
    pub namespace: Option<EncodedValue>,
    /// True for the session of a refresh token.
    pub is_refresh_token: bool,
    /// True if it continues another session of the user, who did not sign in again.
    pub is_renewal: bool,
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

/// What happened to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SessionChange {
    /// It began.
    Created,
    /// It was ended.
    Ended(EndReason),
    /// It was idle for too long, or reached its hard deadline.
    Expired,
}

/// Events that other owners should have reported.
#[derive(Clone, Default, Hash)]
pub(crate) struct HeldEvents {
    events: VecDeque<HeldEvent>,
    /// True if members have appeared or failed, so that this node may have to report some.
    pub(crate) are_due: bool,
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

impl Node {
    /// Makes this node report [`Event::Session`] from now on.
    pub const fn report_sessions(&mut self) {
        self.options.session_events = true;
    }

    /// A session is new here. While this node is catching up or logs return, most of them are old.
    pub(crate) fn note_created(&mut self, key: SessionKey, is_own: bool, now: Time) {
        let Some(session) = self.store.session(key).filter(|_| self.options.session_events) else {
            return;
        };
        let Timestamp { hlc, .. } = session.header.created;
        let is_recent = hlc.time().plus(EVENTS_HELD_MS) > self.clock_state.to_cluster(now);
        if is_recent || self.is_authoritative_for(key) && !self.awaits_logs() {
            self.note_event(SessionEvent::of(key, SessionChange::Created, session), is_own, now);
        }
    }

    /// The event that this delta will cause if it ends a session; `None` if this node knows of its
    /// end, or cannot know whether that is recent.
    pub(crate) fn end_event(&self, delta: &Delta) -> Option<SessionEvent> {
        let DeltaBody::End(Tombstone { reason, .. }) = delta.body else { return None };
        if !self.options.session_events {
            return None;
        }
        let (key, change) = (delta.key, SessionChange::Ended(reason));
        match self.store.get(key) {
            Some(StateRef::Alive(session)) => Some(SessionEvent::of(key, change, session)),
            Some(StateRef::Ended(_)) => None,
            // While this node is catching up, most of the ends that it learns are old.
            None => {
                let event = SessionEvent { key, change, details: None };
                self.is_authoritative_for(key).then_some(event)
            }
        }
    }

    /// A writer sends the end of a session that this node does not have, while it is catching up.
    /// Only here does it know that the end is recent: most that it learns from comparisons are old.
    pub(crate) fn note_late_end(&mut self, delta: &Delta, now: Time) {
        let key = delta.key;
        let is_late = !self.is_authoritative_for(key) && self.store.session(key).is_none();
        if let DeltaBody::End(tombstone) = &delta.body
            && is_late
            && !key.is_user()
        {
            let change = SessionChange::Ended(tombstone.reason);
            self.note_event(SessionEvent { key, change, details: None }, false, now);
        }
    }

    /// Reports the event if this node is the first owner that answers. Otherwise keeps it for a
    /// while, in case that owner fails.
    // Rule one-owner-reports (D11).
    pub(crate) fn note_event(&mut self, event: SessionEvent, is_own: bool, now: Time) {
        if !self.options.session_events {
            return;
        }
        // Owners in later layouts may still be catching up, and then do not notice every event.
        let noticing = self.placement.oldest_layout_owners(event.key.slot());
        let latest = noticing.max().unwrap_or(self.options.incarnation);
        let noticed = HeldEvent { noticed: now, latest, is_own, event };
        if self.must_report(&noticed) {
            return self.events.push_back(Event::Session(noticed.event));
        }
        let held = &mut self.held_events.events;
        if held.len() >= EVENTS_HELD_MAX {
            held.pop_front();
        }
        held.push_back(noticed);
    }

    /// True if this node is the first owner that answers, among those that know of the event. While
    /// owners change, they may disagree about that, so the node that has caused it reports it too.
    fn must_report(&self, held: &HeldEvent) -> bool {
        let local = self.options.incarnation;
        let answers = |owner: &Incarnation| {
            *owner == local || (*owner <= held.latest && self.is_reachable(*owner))
        };
        (held.is_own && self.view.layouts.len() > 1)
            || self.placement.owners(held.event.key.slot()).find(answers) == Some(local)
    }

    /// Reports the events of owners that have failed, and forgets old ones. An event may then be
    /// reported twice. One can only be missing if further owners fail or catch up at the same time.
    // Rule one-owner-reports (D11).
    pub(crate) fn tick_events(&mut self, now: Time) {
        let HeldEvents { events, are_due } = &mut self.held_events;
        while events.front().is_some_and(|held| now.since(held.noticed) > EVENTS_HELD_MS) {
            events.pop_front();
        }
        if !std::mem::take(are_due) || self.options.rules.off(Rule::EventsReportedAgain) {
            return;
        }
        for held in std::mem::take(events) {
            if self.must_report(&held) {
                self.events.push_back(Event::Session(held.event));
            } else {
                self.held_events.events.push_back(held);
            }
        }
    }
}
