//! A load balancer as clients see it: new requests go only to nodes whose `/health` is 200.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::addresses::{NodeAddresses, Nodes};
use crate::client::Client;
use crate::wait::{IsOver, in_background};

/// Pause between two health checks: much shorter than any `node.drain_grace`.
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Chooses a node for each request.
#[derive(Debug)]
pub struct Balancer<N = NodeAddresses> {
    addresses: N,
    checks_health: bool,
    /// The result of the last health check of each node.
    is_healthy: Vec<AtomicBool>,
    /// The side of each node in a partition, which separates clients too.
    sides: Vec<AtomicUsize>,
}

impl<N: Nodes> Balancer<N> {
    pub fn new(addresses: &N) -> Self {
        let nodes = 0..addresses.node_count();
        let is_healthy = nodes.clone().map(|_| AtomicBool::new(true)).collect();
        let sides = nodes.map(|_| AtomicUsize::new(0)).collect();
        Self { addresses: addresses.clone(), checks_health: true, is_healthy, sides }
    }

    /// Sends requests to all nodes, even to those that do not run.
    pub fn without_health_checks(addresses: &N) -> Self {
        Self { checks_health: false, ..Self::new(addresses) }
    }

    pub fn addresses(&self) -> &N {
        &self.addresses
    }

    /// Checks the health of all nodes while `act` runs. Each node has its own thread, so that one
    /// that hangs does not delay the others.
    pub fn check_health_during<T>(&self, act: impl FnOnce() -> T) -> T {
        let check = |node: usize, is_over: IsOver<'_>| {
            let mut client = Client::new().with_timeout(HEALTH_TIMEOUT);
            while self.checks_health && !is_over() {
                let health = self.addresses.get(&mut client, node, "/health");
                let is_ok = health.is_ok_and(|health| health.status == 200);
                self.is_healthy[node].store(is_ok, Ordering::Relaxed);
                std::thread::sleep(HEALTH_INTERVAL);
            }
        };
        in_background(self.is_healthy.len(), check, act).1
    }

    /// Separates these nodes and their clients from all others.
    pub fn cut_off(&self, nodes: &[usize]) {
        for (node, side) in self.sides.iter().enumerate() {
            side.store(nodes.contains(&node).into(), Ordering::Relaxed);
        }
    }

    /// Keeps each client on one node, until the next [`cut_off`](Self::cut_off).
    pub fn separate_all(&self) {
        for (node, side) in self.sides.iter().enumerate() {
            side.store(node, Ordering::Relaxed);
        }
    }

    /// The next healthy node, beginning with `first`, on the side of the partition where the node
    /// `home` is. If none is healthy, the next node on that side.
    pub fn choose(&self, home: usize, first: usize) -> usize {
        let nodes = self.is_healthy.len();
        let side_of = |node: usize| self.sides[node].load(Ordering::Relaxed);
        let side = side_of(home % nodes);
        let mut reachable =
            (first..first + nodes).map(|node| node % nodes).filter(|node| side_of(*node) == side);
        let healthy = reachable.clone().find(|node| self.is_healthy[*node].load(Ordering::Relaxed));
        healthy.or_else(|| reachable.next()).unwrap_or(home % nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_stay_on_their_side_of_a_partition_and_avoid_unhealthy_nodes() {
        let balancer = Balancer::new(&NodeAddresses::unknown(4));
        let choices = |home| [0, 1, 2, 3].map(|first| balancer.choose(home, first));
        assert_eq!(choices(3), [0, 1, 2, 3]);
        balancer.cut_off(&[2, 3]);
        assert_eq!((choices(3), choices(4)), ([2, 2, 2, 3], [0, 1, 0, 0]));
        balancer.is_healthy[2].store(false, Ordering::Relaxed);
        assert_eq!(choices(3), [3, 3, 3, 3]);
        balancer.is_healthy[3].store(false, Ordering::Relaxed);
        assert_eq!(choices(3), [2, 2, 2, 3], "an unhealthy node is better than an unreachable one");
        balancer.cut_off(&[]);
        assert_eq!(choices(3), [0, 1, 0, 0]);
    }
}
