//! The cluster must converge if nothing more happens.

use super::cluster::{Cluster, KEY};
use super::plan::Plan;
use crate::Violation;

/// Ticks in 30 seconds: two comparisons with every peer.
const TICKS: usize = 600;

impl Cluster {
    /// Restarts crashed processes, delivers or drops the messages in flight, and waits.
    ///
    /// # Errors
    /// Returns an error if the cluster does not converge.
    // Tests rules catch-up-before-switch (V7), drop-after-handoff (V9), dirty-until-acked (B1),
    // pull-repair (R1).
    pub(super) fn converge(&mut self, plan: &Plan, drop_in_flight: bool) -> Result<(), Violation> {
        if drop_in_flight {
            self.in_flight.clear();
        }
        for host in 0..self.hosts.len() {
            if self.hosts[host].process.is_none() && self.hosts[host].starts > 0 {
                self.start(plan, host)?;
            }
        }
        self.settle(TICKS)?;
        if self.log.view().layouts.len() > 1 {
            return Err(Violation::new("V7", "a transition does not end"));
        }
        let mut first_state = None;
        for (number, host) in self.hosts.iter().enumerate() {
            let member = host.process.as_ref().filter(|p| self.is_member(p.incarnation));
            let Some(process) = member else { continue };
            let node = &process.node;
            let state = process.node.store().get(KEY);
            if !node.owns(KEY) {
                if state.is_some() {
                    return Err(Violation::by(
                        number,
                        "V9",
                        "still has a session that it does not own",
                    ));
                }
                continue;
            }
            if !node.is_authoritative_for(KEY) {
                return Err(Violation::by(
                    number,
                    "V7",
                    "never becomes authoritative for its slot",
                ));
            }
            if node.waiting() != (0, 0, 0) || !node.is_drained() {
                return Err(Violation::by(
                    number,
                    "L-DRAIN",
                    "still has pending requests or a non-empty outbox",
                ));
            }
            if *first_state.get_or_insert(state) != state {
                return Err(Violation::by(number, "L-CONV", "differs from the other owners"));
            }
        }
        Ok(())
    }
}
