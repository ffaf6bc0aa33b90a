//! Which data may be lost when a process crashes, is removed, or gives up a slot.

use session::{Incarnation, SessionKey};

use super::{AckedWrite, CrashedHolder, LastObserved, Record};
use crate::Violation;
use crate::simulation::Simulation;
use crate::simulation::log::CommittedView;

impl Simulation {
    /// A process is about to crash. Data that only this process held is lost; this must be within
    /// the promise (I-DUR). A removed process that still runs has lost nothing.
    pub(crate) fn oracle_crash(&mut self, host: usize) -> Result<(), Violation> {
        self.oracle.crashes += 1;
        let keys: Vec<SessionKey> = self.oracle.seen[host].keys().copied().collect();
        for key in keys {
            self.crash_of_holder(host, key)?;
        }
        Ok(())
    }

    /// True if the host still has its copies, as a member or removed.
    pub(crate) fn has_data(&self, host: usize) -> bool {
        self.hosts[host].process.is_some() || self.hosts[host].removed_node.is_some()
    }

    /// True if a process that is a member runs on the host.
    pub(crate) fn is_member(&self, host: usize) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| !process.removed)
    }

    /// True if no process has the session, because its holders have crashed before any write had
    /// to survive that (promise P2). A batch that one of them has sent may still arrive.
    pub(crate) fn is_lost_in_crash(&self, key: SessionKey) -> bool {
        let holds = |host: usize| self.has_data(host) && self.oracle.seen[host].contains_key(&key);
        self.oracle.records.get(&key).is_some_and(Record::may_be_lost)
            && !(0..self.hosts.len()).any(holds)
    }

    fn crash_of_holder(&mut self, host: usize, key: SessionKey) -> Result<(), Violation> {
        let holds = |h: usize, version: &session::VersionVector| {
            self.oracle.seen[h]
                .get(&key)
                .is_some_and(|seen| seen.ended.is_some() || seen.version.covers_all(version))
                && self.has_data(h)
        };
        let over = self.oracle.may_be_expired(key, self.true_time());
        let Some(record) = self.oracle.records.get(&key) else { return Ok(()) };
        let mut crashed = Vec::new();
        let mut lost = Vec::new();
        for (index, write) in record.acked.iter().enumerate() {
            if !holds(host, &write.version) {
                continue;
            }
            crashed.push(index);
            let left = (0..self.hosts.len()).any(|h| h != host && holds(h, &write.version));
            if !left && !over {
                if write.crashed < write.got {
                    let detail = format!(
                        "{key:?}: {:?} was acknowledged by {} others and is lost by {} crashes",
                        write.version,
                        write.got,
                        write.crashed + 1
                    );
                    return Err(Violation::new("I-DUR", detail));
                }
                lost.push(index);
            }
        }
        let incarnation = self.hosts[host].incarnation();
        let seen = self.oracle.seen[host].get(&key);
        let died = incarnation.zip(seen).map(|(incarnation, seen)| CrashedHolder {
            incarnation,
            held: seen.ended.is_none().then(|| seen.version.clone()),
        });
        let ended_here = self.holds_tombstone(host, key);
        let ended_elsewhere = (0..self.hosts.len())
            .any(|other| other != host && self.has_data(other) && self.holds_tombstone(other, key));
        let Some(record) = self.oracle.records.get_mut(&key) else { return Ok(()) };
        record.died.extend(died);
        for index in crashed {
            record.acked[index].crashed += 1;
        }
        for index in lost.into_iter().rev() {
            record.acked.remove(index);
            record.lost = true;
        }
        if let (Some((_, crashed)), true) = (&mut record.end_acked, ended_here) {
            *crashed += 1;
        }
        let must_survive = record.end_acked.is_some_and(|(got, crashed)| crashed <= got);
        if ended_here && !ended_elsewhere && !must_survive {
            record.causes.tombstone_since_us = None;
        }
        Ok(())
    }

    fn holds_tombstone(&self, host: usize, key: SessionKey) -> bool {
        self.oracle.seen[host].get(&key).is_some_and(|seen| seen.ended.is_some())
    }

    /// The smallest number of owners besides the first, over all layouts in force.
    pub(crate) fn spare_copies(&self, key: SessionKey) -> usize {
        if !self.scenario.is_agreed() {
            return usize::MAX / 2;
        }
        let ages = 0..self.log.newest.view.layouts.len();
        ages.map(|age| spare_copies(&self.log.newest, age, key)).min().unwrap_or(0)
    }

    /// True if all owners in the newest layout that had the write have crashed. The write is then
    /// lost when the older layouts end.
    pub(crate) fn died_with_newest(
        &self,
        key: SessionKey,
        has: &dyn Fn(usize) -> bool,
        had: &dyn Fn(&CrashedHolder) -> bool,
    ) -> bool {
        let agreed = &self.log.newest;
        let Some(newest) = agreed.view.layouts.len().checked_sub(1) else { return false };
        if newest == 0 || !self.scenario.is_agreed() {
            return false;
        }
        let owners: Vec<Incarnation> = agreed.placement.owners_in(newest, key.slot()).collect();
        let lasts = |h: usize| self.hosts[h].incarnation().is_some_and(|it| owners.contains(&it));
        let died = self.oracle.records.get(&key).map_or(&[][..], |record| &record.died);
        !(0..self.hosts.len()).any(|h| lasts(h) && has(h))
            && died.iter().any(|dead| owners.contains(&dead.incarnation) && had(dead))
    }

    /// A new layout begins. From now on, acknowledged writes survive at most as many crashes as
    /// this layout has spare copies.
    pub(crate) fn cap_acknowledged(&mut self, agreed: &CommittedView) {
        let Some(newest) = agreed.view.layouts.len().checked_sub(1) else { return };
        for (key, record) in &mut self.oracle.records {
            let spare = spare_copies(agreed, newest, *key);
            for write in &mut record.acked {
                write.got = write.got.min(write.crashed + spare);
            }
            if let Some((got, crashed)) = &mut record.end_acked {
                *got = (*got).min(*crashed + spare);
            }
        }
    }

    /// True if this host knows that an owner may lack part of the session.
    pub(crate) fn knows_owner_lags(&self, host: usize, key: SessionKey) -> bool {
        let process = self.hosts[host].process.as_ref().filter(|process| !process.removed);
        let owners = self.log.newest.placement.owners(key.slot());
        process.is_some_and(|process| {
            owners.into_iter().any(|owner| process.node.may_lack(owner, key))
        })
    }

    /// True if the slot was declared lost in an epoch that this host has not adopted (rule V8). The
    /// owners to which it leaves the session are gone, so its own copy is lost as well.
    pub(crate) fn is_unaware_of_loss(&self, host: usize, key: SessionKey) -> bool {
        let known = self.adopted(host).map_or(0, |agreed| agreed.view.epoch);
        self.log.newest.view.losses.get(&key.slot()).is_some_and(|at| *at > known)
    }

    /// A host deletes its copy because it no longer owns the slot. The new owners must have
    /// everything in it (rule V9), unless crashes explain the loss.
    pub(super) fn observe_given_up(
        &mut self,
        host: usize,
        incarnation: Incarnation,
        key: SessionKey,
        before: Option<&LastObserved>,
    ) -> Result<(), Violation> {
        self.oracle.given_up += 1;
        let Some(record) = self.oracle.records.get_mut(&key) else { return Ok(()) };
        // The host may get the session again from a peer that has not heard of its end.
        record.ended_at.remove(&incarnation);
        record.deleted_by.insert(incarnation);
        // From the log, because a dropped tombstone has no version.
        let own = record.log.iter().map(|write| (write.stamp.incarnation, write.stamp.hlc));
        record.given_up.extend(own.filter(|(writer, _)| writer.process() == incarnation));
        // Data of a removed process was already counted as lost.
        let over = self.oracle.may_be_expired(key, self.true_time()) || !self.is_member(host);
        let (Some(seen), false) = (before, over) else { return Ok(()) };
        let Some(record) = self.oracle.records.get(&key) else { return Ok(()) };
        let ended = seen.ended.is_some();
        let owns = |h: usize| self.is_member(h) && self.is_owner(h, key);
        let left = |h: &usize| *h != host && owns(*h);
        let others = || (0..self.hosts.len()).filter(left);
        let has = |h: usize, of: &dyn Fn(&LastObserved) -> bool| {
            self.oracle.seen[h].get(&key).is_some_and(|s| s.ended.is_some() || of(s))
        };
        let at = format!("{key:?} is given up by n{}", host + 1);
        if self.is_unaware_of_loss(host, key) {
            let surviving_hosts =
                || (0..self.hosts.len()).filter(|h| *h != host && self.has_data(*h));
            let kept = |write: &AckedWrite| {
                !seen.version.covers_all(&write.version)
                    || surviving_hosts().any(|h| has(h, &|s| s.version.covers_all(&write.version)))
            };
            let kept: Vec<bool> = record.acked.iter().map(kept).collect();
            let is_held = surviving_hosts().any(|h| has(h, &|_| false));
            if let Some(record) = self.oracle.records.get_mut(&key) {
                let mut kept = kept.into_iter();
                record.acked.retain(|_| kept.next().unwrap_or(true));
                record.lost = true;
                record.end_acked = record.end_acked.filter(|_| is_held);
            }
            return Ok(());
        }
        // The coordinator may still have to send it to the owners. It knows that, or will know it
        // when it adopts the view that this host has adopted.
        let epoch = |host| self.adopted(host).map_or(0, |agreed| agreed.view.epoch);
        let must_send = |h| self.knows_owner_lags(h, key) || epoch(h) < epoch(host);
        let version_in_flight = |covers: &dyn Fn(&LastObserved) -> bool| {
            let mut others = (0..self.hosts.len()).filter(|h| *h != host && self.has_data(*h));
            others.any(|h| has(h, covers) && must_send(h))
        };
        if ended {
            let is_held = others().any(|h| has(h, &|_| false)) || version_in_flight(&|_| false);
            if !is_held && record.end_acked.is_some_and(|(got, crashed)| crashed <= got) {
                return Err(Violation::new("V9", format!("{at}, and no owner has its tombstone")));
            }
            return Ok(());
        }
        for write in &record.acked {
            let covers = |s: &LastObserved| s.version.covers_all(&write.version);
            if seen.version.covers_all(&write.version)
                && write.crashed <= write.got
                && !others().any(|h| has(h, &covers))
                && !version_in_flight(&covers)
            {
                let detail = format!("{at}, and no owner has {:?}", write.version);
                return Err(Violation::new("V9", detail));
            }
        }
        for write in record.log.iter().filter(|write| seen.version.covers(write.stamp)) {
            let covers = |s: &LastObserved| s.version.covers(write.stamp);
            // Writes of a process that does not know of its own removal may be lost.
            if write.crashes == self.oracle.crashes
                && self.log.newest.view.contains(write.stamp.incarnation.process())
                && !others().any(|h| has(h, &covers))
                && !version_in_flight(&covers)
            {
                let detail = format!("{at}, and no owner has {:?}", write.stamp);
                return Err(Violation::new("V9", detail));
            }
        }
        Ok(())
    }
}

fn spare_copies(agreed: &CommittedView, age: usize, key: SessionKey) -> usize {
    agreed.placement.owners_in(age, key.slot()).count().saturating_sub(1)
}
