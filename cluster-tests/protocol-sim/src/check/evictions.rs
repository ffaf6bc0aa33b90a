//! What must hold when a process evicts a session to free memory.

use protocol::StateRef;
use std::collections::BTreeSet;

use protocol::limits::EVICT_ABOVE_PERCENT;
use session::{Incarnation, SessionKey, Time, VersionVector};

use crate::Violation;
use crate::host::Process;
use crate::simulation::Simulation;

/// How much a store may grow in the step that evicts, in bytes: waiting creations are executed in
/// the same step.
const GROWTH_BYTES: usize = 8_192;

impl Simulation {
    /// Notes the state of the store before the next step.
    pub(crate) fn note_store(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        let store = process.node.store();
        process.exchanges.bytes = store.bytes();
        process.exchanges.removal_counts = removal_counts(process);
    }

    /// M1: a host evicts only if it knows an owner that is short of memory, only as an authoritative
    /// owner, only sessions without a user, and the least recently used one of all its slots first.
    pub(crate) fn check_evicted(
        &mut self,
        host: usize,
        key: SessionKey,
        version: &VersionVector,
        last_access: Time,
    ) -> Result<(), Violation> {
        let now = self.hosts[host].now(self.now_us);
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let fail = |what: &str| Err(Violation::by(host, "M1", format!("evicts {key:?} {what}")));
        let header = self.oracle.header(key);
        if header.is_some_and(|header| header.user.is_some()) {
            return fail("although its user is signed in");
        }
        if !process.node.is_authoritative_for(key) {
            return fail("and is not authoritative for it");
        }
        let short = self.short_owners((host, process), key, GROWTH_BYTES, now);
        if short.is_empty() {
            return fail("although no owner is short of memory");
        }
        // If other sessions were removed in the same step, memory may be sufficient again.
        if removal_counts(process) != process.exchanges.removal_counts {
            return Ok(());
        }
        // Most writes leave the last access as it is.
        let used = last_access.max(version.newest().time());
        let older = process.node.store().iter().find(|(other, state)| match state {
            StateRef::Alive(session) => {
                session.header.user.is_none()
                    && session.last_access < used
                    && session.version.newest().time() < used
                    && process.node.is_authoritative_for(*other)
                    && self.short_owners((host, process), *other, 0, now).is_superset(&short)
            }
            StateRef::Ended(_) => false,
        });
        match older {
            None => Ok(()),
            Some((older, _)) => fail(&format!("and keeps {older:?}, which was used less recently")),
        }
    }

    /// Owners of the session that are short of memory, as far as this process knows. It counts
    /// itself if its own store would be too large with `growth` more bytes.
    fn short_owners(
        &self,
        (host, process): (usize, &Process),
        key: SessionKey,
        growth: usize,
        now: Time,
    ) -> BTreeSet<Incarnation> {
        let threshold = self.settings.bytes_max_of(host) / 100 * EVICT_ABOVE_PERCENT;
        let is_short = process.exchanges.bytes.saturating_add(growth) >= threshold;
        let others = process.others(key).into_iter();
        let others = others.filter(|owner| process.exchanges.is_short(*owner, now));
        others.chain(is_short.then_some(process.incarnation)).collect()
    }
}

/// Number of sessions that ended for reasons other than eviction, and number of entries in the
/// store. If both are unchanged, only evictions have freed memory.
fn removal_counts(process: &Process) -> (u64, usize) {
    let counters = process.node.counters();
    let store = process.node.store();
    (counters.ended - counters.evicted, store.sessions() + store.tombstones())
}
