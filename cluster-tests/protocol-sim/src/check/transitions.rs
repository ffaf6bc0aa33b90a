//! What must hold while owners change: which acknowledgements count, and who has caught up.

use protocol::StateRef;
use session::{Incarnation, SessionKey, VersionVector};

use crate::Violation;
use crate::client::Request;
use crate::oracle::has_write;
use crate::simulation::Simulation;
use crate::simulation::log::CommittedView;

/// What a process held when it adopted a view with a transition.
pub(crate) struct SealedState {
    epoch: u64,
    /// Version of each session; `None` if it had ended.
    held: Vec<(SessionKey, Option<VersionVector>)>,
}

impl Simulation {
    // --- acknowledgements ---

    /// I-ACK, V3, V5: the reported number of acknowledgements holds in each layout of the host's
    /// view: that many other owners have the write, or all of them.
    pub(crate) fn check_ack_in_layouts(
        &self,
        host: usize,
        key: SessionKey,
        version: &VersionVector,
        request: &Request,
        got: usize,
    ) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let Some(agreed) = self.adopted(host) else { return Ok(()) };
        let incarnation = process.incarnation;
        let ends = version.is_empty();
        // Writes that another host coordinated are reported by that host's view.
        let newest = version.newest();
        let log = self.oracle.records.get(&key).map_or(&[][..], |record| &record.log);
        let own = ends
            || log
                .iter()
                .any(|w| w.stamp.incarnation.process() == incarnation && w.stamp.hlc == newest);
        let own = own && !self.handling_forwarded;
        // A removed process reports owners of an older view, which may run under new incarnations
        // now.
        let is_counted = self.is_member(host) && process.node.is_authoritative_for(key);
        if got == 0 || !own || !is_counted || self.oracle.may_be_expired(key, self.true_time()) {
            return Ok(());
        }
        let has = |owner: Incarnation| {
            // The owner may have been removed since, and joined again with a new incarnation.
            let mut members = agreed.view.layouts.iter().flat_map(|layout| &layout.members);
            let member = members.find(|member| member.incarnation == Some(owner));
            let other = self.hosts.iter().position(|h| member.is_some_and(|member| h.runs(member)));
            let covers = |held: &VersionVector| !ends && held.covers_all(version);
            other.is_some_and(|other| has_write(self.held(other, key), covers))
        };
        for age in 0..agreed.view.layouts.len() {
            let others =
                || agreed.placement.owners_in(age, key.slot()).filter(|o| *o != incarnation);
            let owner_count = others().count();
            let is_owner =
                agreed.placement.owners_in(age, key.slot()).any(|owner| owner == incarnation);
            let asked = request.level.asked(owner_count + usize::from(is_owner), is_owner);
            let required = got.min(asked);
            let have = others().filter(|owner| has(*owner)).count();
            if have < required {
                let detail = format!(
                    "{key:?}: n{} reports {got} acknowledgements; {have} of {required} in layout {}",
                    host + 1,
                    agreed.view.layouts[age].epoch
                );
                return Err(Violation::new("I-ACK", detail));
            }
        }
        Ok(())
    }

    /// V2: an acknowledgement from a later epoch does not complete a commit yet.
    pub(crate) fn check_not_fenced(&self, host: usize, reported: usize) -> Result<(), Violation> {
        if self.handling_later_ack && reported > 0 {
            return Err(Violation::by(host, "V2", "counts an acknowledgement of a later epoch"));
        }
        Ok(())
    }

    // --- catching up ---

    /// Notes what the host holds when it adopts this view.
    pub(crate) fn note_sealed(&mut self, host: usize, agreed: &CommittedView) {
        if agreed.view.layouts.len() < 2 {
            return;
        }
        let Some(process) = &mut self.hosts[host].process else { return };
        let held = process.node.store().iter().map(|(key, state)| match state {
            StateRef::Alive(session) => (key, Some(session.version.clone())),
            StateRef::Ended(_) => (key, None),
        });
        let sealed = SealedState { epoch: agreed.view.epoch, held: held.collect() };
        let oldest = agreed.view.layouts[1].epoch;
        // One record per layout in force is enough; later ones do no harm.
        process.sealed.retain(|sealed| sealed.epoch >= oldest);
        process.sealed.push(sealed);
    }

    /// V6, V7: a host that is synced in a layout has everything that earlier owners held when they
    /// adopted that layout, and all earlier owners have adopted it.
    pub(crate) fn check_synced(&self, host: usize, epoch: u64) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let (Some(agreed), incarnation) = (self.adopted(host), process.incarnation) else {
            return Ok(());
        };
        // The report has no effect if the member or the layout is gone.
        let newest = &self.log.newest.view;
        let is_current =
            newest.contains(incarnation) && newest.layouts.iter().any(|l| l.epoch == epoch);
        let Some(age) = agreed.view.layouts.iter().position(|l| l.epoch == epoch && is_current)
        else {
            return Ok(());
        };
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            let Some(peer) = &self.hosts[other].process else { continue };
            let owned_before = |slot: session::Slot| {
                let owners = |age: usize| agreed.placement.owners_in(age, slot);
                let moves = (0..age).any(|earlier| !owners(earlier).eq(owners(age)));
                moves
                    && owners(age).any(|owner| owner == incarnation)
                    && (0..age)
                        .any(|earlier| owners(earlier).any(|owner| owner == peer.incarnation))
            };
            if !self.settings.slots().any(owned_before) {
                continue;
            }
            let Some(sealed) = peer.sealed.iter().find(|sealed| sealed.epoch >= epoch) else {
                let detail =
                    format!("is synced in epoch {epoch}, which n{} has not adopted", other + 1);
                return Err(Violation::by(host, "V6", detail));
            };
            for (key, version) in sealed.held.iter().filter(|(key, _)| owned_before(key.slot())) {
                let covers =
                    |held: &VersionVector| version.as_ref().is_some_and(|v| held.covers_all(v));
                if !has_write(self.held(host, *key), covers)
                    && !self.oracle.may_be_expired(*key, self.true_time())
                {
                    let what = format!("lacks {key:?} at {version:?}, which n{} held", other + 1);
                    return Err(Violation::by(host, "V7", format!("is synced and {what}")));
                }
            }
        }
        Ok(())
    }
}
