//! Pages of a range of keys: the sessions of a user, or a whole slot.

use std::collections::BTreeSet;

use session::reserved::NAMESPACE;
use session::{Incarnation, Session, SessionKey, Time};

use super::{PendingRead, ReadContext};
use crate::limits::{RANGE_PAGE_BYTES_MAX, RANGE_PAGE_SESSIONS_MAX};
use crate::range::{KeyRange, RangePage};
use crate::store::{StateRef, Store};
use crate::unavailable::Claim;

impl ReadContext<'_> {
    /// Combines the pages of a read that has all the answers it needs.
    // Rule range-reads (N5).
    pub(crate) fn combine_pages(
        &self,
        read: &PendingRead,
        range: &KeyRange,
        now: Time,
    ) -> RangePage {
        let local = self.cluster.local;
        let slot = read.key.slot();
        let own = first_page(self.store, range);
        let received = read.pages.iter().filter(|(from, _)| read.has_answered(**from));
        let pages: Vec<(Incarnation, &RangePage)> =
            received.map(|(from, page)| (*from, page)).chain([(local, &own)]).collect();
        let is_synced = |from: Incarnation| match from == local {
            true => self.cluster.is_authoritative_for(read.key),
            false => read.is_confirmed_by(from),
        };
        // An owner in the newest layout hears of all writes and ends (rule N4).
        let synced = pages.iter().filter(|(from, _)| is_synced(*from));
        let best = synced
            .clone()
            .max_by_key(|(from, _)| self.cluster.placement.is_newest_owner(slot, *from));
        let next = pages.iter().filter_map(|(_, page)| page.next).min();
        let counts = |(key, _): &&(SessionKey, Session)| {
            next.is_none_or(|next| *key < next)
                && !matches!(self.store.get(*key), Some(StateRef::Ended(_)))
        };
        let sessions = best.into_iter().flat_map(|(_, page)| &page.sessions);
        let mut sessions: Vec<_> = sessions.filter(counts).cloned().collect();
        // The writes of this node may still be on their way to that owner. Two different sessions
        // with one key are both about to end.
        sessions.retain_mut(|(key, session)| match self.store.session(*key) {
            Some(own) => session.join(own).is_ok(),
            None => true,
        });
        // The best page may be from a node that has missed the end of a session (rule N7).
        if read.has_stale_answer() || self.cluster.doubt(false, now).is_some() {
            for (_, page) in synced.clone() {
                sessions.retain(|(key, _)| page.sessions.iter().any(|(other, _)| other == key));
            }
        }
        // It may also have old copies (rule N7).
        for (key, copy) in synced.flat_map(|(_, page)| &page.sessions) {
            if let Ok(at) = sessions.binary_search_by_key(key, |(key, _)| *key)
                && !sessions[at].1.version.covers_all(&copy.version)
                && sessions[at].1.join(copy).is_err()
            {
                sessions.remove(at);
            }
        }
        let all = pages.iter().flat_map(|(_, page)| &page.sessions);
        let mut unconfirmed: BTreeSet<SessionKey> =
            all.filter(counts).map(|(key, _)| *key).collect();
        for (key, _) in &sessions {
            unconfirmed.remove(key);
        }
        let may_lack = self.why_uncertain(Claim::RangeComplete(slot), now).is_some();
        RangePage { sessions, unconfirmed: Vec::from_iter(unconfirmed), next, may_lack }
    }
}

/// The first page of the range in the store.
pub(crate) fn first_page(store: &Store, range: &KeyRange) -> RangePage {
    let mut page = RangePage::default();
    let mut bytes = 0;
    for (key, session) in store.sessions_in(range.first..=range.last) {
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
