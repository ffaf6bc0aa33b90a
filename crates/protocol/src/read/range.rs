//! Reading the sessions of one namespace in a range of keys: those of a user, or a whole slot.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use session::{
    Delta, DeltaBody, EncodedValue, Incarnation, Session, SessionKey, Slot, Time, VersionVector,
};

use crate::event::{Event, Ticket};
use crate::limits::{RANGE_PAGE_BYTES_MAX, RANGE_PAGE_SESSIONS_MAX};
use crate::message::{Lane, Message};
use crate::node::Node;
use crate::persistence::Unrestored;
use crate::read::{PendingRead, Purpose};
use crate::rules::Rule;
use crate::store::StateRef;
use crate::users::NAMESPACE;
use crate::violation::Violation;

/// The sessions of one namespace from one key to another. The range ends with the slot of `first`
/// at the latest.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// The lowest key.
    pub first: SessionKey,
    /// The highest key.
    pub last: SessionKey,
    /// The value of the attribute [`NAMESPACE`].
    pub namespace: EncodedValue,
}

/// The beginning of a range, or all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangePage {
    /// The copies of an authoritative owner, in key order. They may have timed out.
    pub sessions: Vec<(SessionKey, Session)>,
    /// Sessions that only other nodes have. They may have ended: open each.
    pub unconfirmed: Vec<SessionKey>,
    /// Where the rest of the range begins, if there is more.
    pub next: Option<SessionKey>,
    /// True if a process outside of the cluster may hold further sessions of the range.
    pub may_lack: bool,
}

impl Node {
    /// Reads the first page of a range. [`Event::RangeRead`] answers, at once or by `deadline`.
    /// Other nodes understand the request only in wire version 5.
    // Rule range-reads (N5).
    pub fn read_range(&mut self, ticket: Ticket, range: KeyRange, deadline: Time, now: Time) {
        if !self.store.holds(range.first.slot()) {
            return self.events.push_back(Event::RangeRead(ticket, None));
        }
        // Nothing is ever stored under this key, so the read ends when its absence is confirmed.
        let key = range.first.any_user();
        let purpose = Purpose::Range(ticket, Box::new(range));
        self.start_read(
            PendingRead::new(key, purpose, VersionVector::new(), None, now, deadline),
            now,
        );
    }

    /// True if this node may serve its copies in the slot of `key` without asking another.
    // Rule confirm-with-next-owner (N4).
    #[must_use]
    pub fn serves_alone(&self, key: SessionKey) -> bool {
        self.is_authoritative_for(key) && !self.may_have_lost_ownership(key.slot())
    }

    /// True if sessions that no owner has may exist in the slot of `key`.
    // Rule range-reads (N5).
    #[must_use]
    pub fn expects_sessions(&self, key: SessionKey, now: Time) -> bool {
        self.reachable_newcomers().next().is_some()
            || self.awaits_companions(now)
            || self.may_lack_sessions(key.slot(), now)
    }

    /// True if another cluster or a log may hold sessions, or a removed process that was the last
    /// owner.
    // Rules wait-for-absent (V13), unknown-is-not-absent (V16).
    fn may_lack_sessions(&self, slot: Slot, now: Time) -> bool {
        let may_return_to = |lost_in: &u64| {
            self.absent.iter().any(|(process, since)| {
                process.0 < *lost_in && now.since(*since) < self.options.return_within_ms
            })
        };
        now < self.other_cluster_until
            || self.unrestored == Unrestored::Needed
            || self.view.losses.get(&slot).is_some_and(may_return_to)
    }

    /// The first page of the range in this node's store.
    fn own_page(&self, range: &KeyRange) -> RangePage {
        let (mut page, mut bytes) = (RangePage::default(), 0);
        for (key, session) in self.store.sessions_in(range.first..=range.last) {
            if session.attributes.register(NAMESPACE) != Some(range.namespace.bytes()) {
                continue;
            }
            if bytes >= RANGE_PAGE_BYTES_MAX || page.sessions.len() == RANGE_PAGE_SESSIONS_MAX {
                page.next = Some(key);
                break;
            }
            bytes += session.size_bytes();
            page.sessions.push((key, session.clone()));
        }
        page
    }

    pub(crate) fn handle_fetch_range(&mut self, from: Incarnation, request: u64, range: &KeyRange) {
        let RangePage { sessions, next, .. } = self.own_page(range);
        let whole =
            |(key, session): &(SessionKey, Session)| session.extract(*key, &VersionVector::new());
        let deltas = sessions.iter().map(whole).collect();
        let synced = self.is_authoritative_for(range.first)
            || self.options.rules.off(Rule::OnlyAuthoritativeDeny);
        self.send(from, Lane::Live, Message::FetchedRange { request, synced, deltas, next });
    }

    pub(crate) fn handle_fetched_range(
        &mut self,
        (from, epoch): (Incarnation, u64),
        request: u64,
        synced: bool,
        (deltas, next): (Vec<Delta>, Option<SessionKey>),
        now: Time,
    ) {
        if deltas.len() > RANGE_PAGE_SESSIONS_MAX {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        if !deltas.iter().all(|delta| self.accepts_delta(from, delta, now)) {
            return;
        }
        let Some(read) = self.pending_reads.get_mut(request).filter(|read| read.awaits(from))
        else {
            return;
        };
        let Purpose::Range(_, range) = &read.purpose else { return };
        // A reader would repeat a page that leads back for ever.
        if next.is_some_and(|next| next <= range.first || next.slot() != range.first.slot()) {
            return self.report_violation(from, Violation::MalformedDelta);
        }
        let session_of = |Delta { key, body }| match body {
            DeltaBody::Fragment(whole) => Some((key, whole.into_session()?)),
            DeltaBody::End(_) => None,
        };
        let sessions = deltas.into_iter().filter_map(session_of).collect();
        read.pages.insert(from, RangePage { sessions, next, ..RangePage::default() });
        self.note_answer((from, epoch), request, synced, now);
    }

    /// True if the read concerns one user, and a synced owner has sent a session. As for a single
    /// session, newcomers need not be asked then.
    pub(crate) fn has_found_user(read: &PendingRead) -> bool {
        let Purpose::Range(_, range) = &read.purpose else { return false };
        let has_some = |(from, page): (&Incarnation, &RangePage)| {
            read.is_confirmed_by(*from) && !page.sessions.is_empty()
        };
        range.first.prefix() == range.last.prefix() && read.pages.iter().any(has_some)
    }

    /// Combines the pages of a read that has all the answers it needs.
    // Rule range-reads (N5).
    pub(crate) fn combine_pages(
        &self,
        read: &PendingRead,
        range: &KeyRange,
        now: Time,
    ) -> RangePage {
        let (local, slot, own) = (self.options.incarnation, read.key.slot(), self.own_page(range));
        let received = read.pages.iter().filter(|(from, _)| read.has_answered(**from));
        let pages: Vec<(Incarnation, &RangePage)> =
            received.map(|(from, page)| (*from, page)).chain([(local, &own)]).collect();
        let is_synced = |from: Incarnation| match from == local {
            true => self.is_authoritative_for(read.key),
            false => read.is_confirmed_by(from),
        };
        // An owner in the newest layout hears of all writes and ends (rule N4).
        let synced = pages.iter().filter(|(from, _)| is_synced(*from));
        let best = synced.max_by_key(|(from, _)| self.placement.is_newest_owner(slot, *from));
        let next = pages.iter().filter_map(|(_, page)| page.next).min();
        let counts = |(key, _): &&(SessionKey, Session)| {
            next.is_none_or(|next| *key < next)
                && !matches!(self.store.get(*key), Some(StateRef::Ended(_)))
        };
        let sessions = best.into_iter().flat_map(|(_, page)| &page.sessions);
        let sessions: Vec<_> = sessions.filter(counts).cloned().collect();
        let all = pages.iter().flat_map(|(_, page)| &page.sessions);
        let mut unconfirmed: BTreeSet<SessionKey> =
            all.filter(counts).map(|(key, _)| *key).collect();
        for (key, _) in &sessions {
            unconfirmed.remove(key);
        }
        let (unconfirmed, may_lack) =
            (Vec::from_iter(unconfirmed), self.may_lack_sessions(slot, now));
        RangePage { sessions, unconfirmed, next, may_lack }
    }
}
