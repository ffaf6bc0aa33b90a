//! Data that any living process holds when all faults are repaired is never lost, even if that
//! process was removed from the view.

use std::collections::BTreeMap;

use protocol::StateRef;
use session::{SessionKey, Time, VersionVector};

use crate::Violation;
use crate::fault::FaultKind;
use crate::simulation::Simulation;

/// What the living processes hold of one session, taken together.
#[derive(Clone, Default)]
pub(crate) struct CombinedCopies {
    version: VersionVector,
    has_ended: bool,
    /// When the most recently used copy expires.
    purge_after: Time,
}

/// All data that living processes held when the faults were repaired.
#[derive(Default)]
pub(crate) struct HealedState {
    sessions: BTreeMap<SessionKey, CombinedCopies>,
    /// The epoch of the latest view at that time.
    epoch: u64,
}

impl Simulation {
    /// Notes what all living processes hold, including removed ones.
    pub(crate) fn note_healed(&mut self) {
        let mut sessions = BTreeMap::<SessionKey, CombinedCopies>::new();
        // A member that no longer owns the slot is about to drop its copy: the owners had all of
        // it.
        let is_leftover = |host: usize, key: SessionKey| {
            self.is_member(host) && !self.is_owner(host, key) && !self.knows_owner_lags(host, key)
        };
        let stores = (0..self.hosts.len()).filter_map(|h| Some((h, self.hosts[h].store()?)));
        let states = stores.flat_map(|(host, store)| store.iter().map(move |entry| (host, entry)));
        for (_, (key, state)) in states.filter(|(host, (key, _))| !is_leftover(*host, *key)) {
            let combined = sessions.entry(key).or_default();
            match state {
                StateRef::Ended(_) => combined.has_ended = true,
                StateRef::Alive(session) => {
                    combined.version.join(&session.version);
                    combined.purge_after = combined.purge_after.max(session.purge_after());
                }
            }
        }
        self.healed = HealedState { sessions, epoch: self.log.newest.view.epoch };
    }

    /// I-HEAL: at the end, the owners have every write and every tombstone that a living process
    /// had when the faults were repaired, unless the session has ended or expired since. With a
    /// single copy, its only owner may have crashed before. The view then reports the loss (rule
    /// V8).
    pub(crate) fn check_healed(&mut self) -> Result<(), Violation> {
        let now = self.hosts[0].now(self.now_us).plus(5_000);
        let losses = &self.log.newest.view.losses;
        let HealedState { sessions, epoch } = &self.healed;
        let is_reported = |key: &SessionKey| {
            self.spare_copies(*key) == 0
                && losses.get(&key.slot()).is_some_and(|lost_in| lost_in > epoch)
        };
        for (key, combined) in sessions.iter().filter(|(key, _)| !is_reported(key)) {
            let Some(owner) = self.owners(*key).next() else {
                continue;
            };
            if self.oracle.records.get(key).is_some_and(|record| record.causes.was_evicted) {
                continue;
            }
            let lost = match self.held(owner, *key) {
                Some(StateRef::Ended(_)) => None,
                Some(StateRef::Alive(_)) if combined.has_ended => Some("its tombstone"),
                Some(StateRef::Alive(copy)) => {
                    (!copy.version.covers_all(&combined.version)).then_some("a write")
                }
                // Touches are not acknowledged, so a short idle time may be over on some hosts.
                None if combined.has_ended || self.has(FaultKind::ShortLifetimes) => None,
                None => (now < combined.purge_after).then_some("the session"),
            };
            if let Some(lost) = lost {
                let detail = format!(
                    "{key:?}: {lost} is lost at version {:?}; n{} has {:?}",
                    combined.version,
                    owner + 1,
                    self.held(owner, *key)
                );
                return Err(Violation::new("I-HEAL", detail));
            }
        }
        Ok(())
    }
}
