//! Periodic work: adjusts the clock, checks the liveness of peers, ticks the shards.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use protocol::{MemberName, MemoryPressure};
use session::Incarnation;

use super::{Driver, millis};
use crate::cluster::peers::Traffic;
use crate::limits::SHARDS;

/// Message while memory for sessions is full.
// Rule memory-pressure (M1).
pub(crate) const FULL: &str = "memory for sessions is full (limits.memory): sessions cannot be \
    created or grow, and new visitors get 503. Give the nodes more memory, or shorten \
    session.idle_timeout";

/// Reconnect to a peer that has been suspected for this time, in milliseconds. The peer may have a
/// new address or may have lost its side of the connection. QUIC would notice only after its long
/// idle timeout.
const LINK_LOST_MS: u64 = 3_000;

impl Driver {
    /// Returns the members whose ports must be [checked](Self::check_port).
    pub(crate) fn handle_tick(&self) -> Vec<MemberName> {
        self.idle_period.handle_tick();
        self.adjust_clock();
        let traffic = self.peers.take_traffic();
        let mut lost = Vec::new();
        self.with_cluster(|cluster, now| {
            let mut standing = self.standing();
            // The peer may have answered before it was asked. The cost is one needless probe.
            for Traffic { peer, asked, received, received_envelope } in &traffic {
                if *received_envelope {
                    standing.handle_received(peer, now);
                } else if *received {
                    standing.liveness.handle_received(peer, now);
                }
                if *asked {
                    standing.liveness.handle_request_sent(peer, now);
                }
            }
            standing.handle_tick(now);
            // A process that is not a member yet receives no heartbeats.
            if self.peers.own_incarnation(&cluster.view).is_some() {
                lost.extend(standing.liveness.suspected_for(LINK_LOST_MS, now).cloned());
            }
            // The next connection starts with a clean record.
            lost.iter().for_each(|name| standing.handle_down(name, now));
            drop(standing);
            self.review_standing(&cluster.view, now);
        });
        for name in lost {
            if let Ok(peer) = name.0.parse() {
                self.endpoint.disconnect(&peer, "it does not answer");
            }
        }
        // Only traffic changes a measurement.
        let round_trips: Vec<_> =
            traffic.iter().filter_map(|it| self.round_trip_ms(&it.peer)).collect();
        let mut overdue = BTreeSet::new();
        let mut to_probe = BTreeSet::new();
        let mut timed_out = BTreeSet::new();
        self.call_all(|node, now| {
            for &(peer, ms) in &round_trips {
                node.handle_round_trip(peer, ms);
            }
            node.handle_tick(now);
            for peer in node.overdue_peers(now) {
                overdue.insert(peer.process);
                to_probe.extend(peer.needs_probe.then_some(peer.process));
                timed_out.extend(peer.has_timed_out.then_some(peer.process));
            }
        });
        for owner in to_probe {
            self.with_cluster(|_, now| self.standing().liveness.probe(owner, now));
        }
        // Rule ack-level (C1): the next step of a command may be in another shard.
        for owner in timed_out {
            self.call_all(|node, _| node.give_up_owner(owner));
        }
        if self.is_closed() {
            self.call_all(|node, _| node.abandon_requests());
        }
        self.check_memory();
        self.tick_surplus();
        self.report_lost_slots();
        self.log_catch_up();
        self.review_fixed_log();
        self.ports_to_check(&overdue)
    }

    /// The process of a connected member, and the round trip to it.
    fn round_trip_ms(&self, member: &MemberName) -> Option<(Incarnation, u64)> {
        let peer = member.0.parse().ok()?;
        Some((self.peers.incarnation_of(&peer)?, millis(self.endpoint.round_trip(&peer)?)))
    }

    /// Logs when memory for sessions runs out and when enough is free again.
    // Rule memory-pressure (M1).
    fn check_memory(&self) {
        let memory_pressure = self.memory_pressure();
        let was_full = self.is_full.load(Ordering::Relaxed);
        if memory_pressure >= MemoryPressure::Reserved && !was_full {
            tracing::error!("{FULL}");
        } else if memory_pressure == MemoryPressure::Low && was_full {
            tracing::info!("there is room for new sessions again");
        } else {
            return;
        }
        self.is_full.store(!was_full, Ordering::Relaxed);
    }

    fn report_lost_slots(&self) {
        let slots = self.unreported_lost_slots.swap(0, Ordering::Relaxed);
        if slots > 0 {
            tracing::error!(
                "no reachable member holds {slots} of 4096 slots: their sessions are unavailable \
                 until an owner returns, and lost after cluster.return_within"
            );
        }
    }

    /// The highest memory pressure of all shards.
    pub(crate) fn memory_pressure(&self) -> MemoryPressure {
        let mut highest = MemoryPressure::Low;
        self.for_each_shard(|node| highest = highest.max(node.memory_pressure()));
        highest
    }

    /// The memory limit of all shards together, in bytes.
    pub(crate) fn bytes_max(&self) -> usize {
        self.options.bytes_max * usize::from(SHARDS)
    }
}
