//! Measures the cost of a cluster by its size: messages and bytes per write, memory per node, and
//! the traffic of an idle node.
//!
//! Simulates up to a thousand members with all their shards, on a network without faults. Sessions
//! and writes are proportional to the number of members, so any growth per node is overhead of the
//! larger cluster. Promises are checked by the storms, not here.
//!
//! ```text
//! cluster  the processes, and the event queue
//! load     visitors who write
//! traffic  the frames sent, by purpose
//! ```

mod cluster;
mod load;
mod traffic;

use protocol::Copies;
use protocol::limits::REPAIR_INTERVAL_MS;

use cluster::Cluster;
use load::Routing;
use traffic::FrameCount;

/// Time for the first comparisons, in milliseconds.
const FIRST_MS: u64 = 1_000;

/// Time in which all sessions are created, in milliseconds.
pub(crate) const CREATION_MS: u64 = 1_000;

/// Time for pending messages to arrive, in milliseconds.
const SETTLE_MS: u64 = 1_000;

/// The parameters of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Members of the cluster.
    pub members: usize,
    /// Number of copies of each session.
    pub copies: Copies,
    /// Sessions per member.
    pub sessions: usize,
    /// Writes per member and second.
    pub writes_per_second: u64,
    /// Size of each register in bytes. A write sets one register.
    pub value_bytes: usize,
    /// Time in which all connections are made, in simulated milliseconds. If it is shorter than the
    /// comparison interval, comparisons come in waves, and a short measurement sees too many or too
    /// few.
    pub start_ms: u64,
    /// Duration of each load, in simulated milliseconds: first with sticky visitors, then with any
    /// node.
    pub load_ms: u64,
    /// Duration of the idle phase, in simulated milliseconds.
    pub idle_ms: u64,
}

impl Plan {
    /// The parameters of `cargo x bench growth`.
    #[must_use]
    pub const fn new(members: usize, copies: Copies) -> Self {
        // Many members give enough samples in a short time.
        let (load_ms, idle_ms) = if members < 200 { (6_000, 30_000) } else { (1_000, 10_000) };
        Self {
            members,
            copies,
            sessions: 50,
            writes_per_second: 5,
            value_bytes: 100,
            start_ms: REPAIR_INTERVAL_MS,
            load_ms,
            idle_ms,
        }
    }
}

/// The results of a measurement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Figures {
    /// Members of the cluster.
    pub members: usize,
    /// Writes that were acknowledged.
    pub writes: u64,
    /// Requests that failed or did not reach their consistency level.
    pub refused: u64,
    /// Frames per write if each visitor stays at a node that owns the session: deltas, acks,
    /// fetches and forwarded edits.
    pub sticky: Rate,
    /// Frames per write if each request goes to a random node.
    pub any_node: Rate,
    /// The memory used per node.
    pub held: NodeMemory,
    /// Heartbeats per second of an idle node.
    pub idle_heartbeats: Rate,
    /// Comparison frames per second of an idle node.
    pub idle_repair: Rate,
    /// Other frames per second of an idle node.
    pub idle_live: Rate,
}

/// Frames per write or per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rate {
    /// Number of frames.
    pub messages: f64,
    /// Their size in bytes, with length prefixes, without QUIC overhead.
    pub bytes: f64,
}

/// The copies on a node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NodeMemory {
    /// Average number of sessions per node.
    pub sessions_mean: f64,
    /// Number of sessions on the fullest node.
    pub sessions_max: usize,
    /// Average memory per node for sessions, in bytes.
    pub bytes_mean: f64,
    /// Memory on the fullest node, in bytes.
    pub bytes_max: usize,
}

/// Runs a cluster through all phases of a measurement.
#[must_use]
pub fn measure(plan: &Plan, seed: u64) -> Figures {
    let mut cluster = Cluster::new(plan, seed);
    cluster.run_for(plan.start_ms + FIRST_MS);
    cluster.create_sessions();
    cluster.run_for(CREATION_MS + SETTLE_MS);
    let (sticky, first) = load(&mut cluster, plan, Routing::Sticky);
    let (any_node, second) = load(&mut cluster, plan, Routing::AnyNode);
    let held = held(&cluster);
    let before = cluster.traffic;
    cluster.run_for(plan.idle_ms);
    let after = cluster.traffic;
    let node_seconds = plan.members as f64 * plan.idle_ms as f64 / 1_000.0;
    Figures {
        members: plan.members,
        writes: first + second,
        refused: cluster.visitors.refused,
        sticky: sticky.per(first as f64),
        any_node: any_node.per(second as f64),
        held,
        idle_heartbeats: (after.heartbeats - before.heartbeats).per(node_seconds),
        idle_repair: (after.repair - before.repair).per(node_seconds),
        idle_live: (after.live - before.live).per(node_seconds),
    }
}

/// Returns the traffic that a load causes until all messages have arrived, and the number of
/// acknowledged writes.
fn load(cluster: &mut Cluster, plan: &Plan, routing: Routing) -> (FrameCount, u64) {
    let before = cluster.traffic.live;
    let writes = cluster.visitors.writes;
    cluster.begin_load(routing);
    cluster.run_for(plan.load_ms);
    cluster.end_load();
    cluster.run_for(SETTLE_MS);
    (cluster.traffic.live - before, cluster.visitors.writes - writes)
}

fn held(cluster: &Cluster) -> NodeMemory {
    let held: Vec<(usize, usize)> = cluster.held().collect();
    let mean = |sum: usize| sum as f64 / held.len().max(1) as f64;
    NodeMemory {
        sessions_mean: mean(held.iter().map(|(sessions, _)| sessions).sum()),
        sessions_max: held.iter().map(|(sessions, _)| *sessions).max().unwrap_or(0),
        bytes_mean: mean(held.iter().map(|(_, bytes)| bytes).sum()),
        bytes_max: held.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {

    use protocol::limits::NEIGHBOURS_PER_SIDE;

    use super::*;

    fn small(members: usize, copies: Copies) -> Plan {
        let (start_ms, load_ms, idle_ms) = (200, 1_000, 2_000);
        Plan { sessions: 20, start_ms, load_ms, idle_ms, ..Plan::new(members, copies) }
    }

    fn near(a: f64, b: f64) -> bool {
        (a / b - 1.0).abs() < 0.02
    }

    #[test]
    #[ignore = "long; `cargo x ci test` runs it"]
    fn the_cost_per_node_does_not_grow_with_the_cluster() {
        for (backups, sizes) in [(1, [4, 8]), (2, [5, 20])] {
            let copies = crate::copies(backups + 1);
            let [few, many] = sizes.map(|members| measure(&small(members, copies), 1));
            let expected = f64::from(2 * backups);
            for figures in [few, many] {
                assert!(near(figures.sticky.messages, expected), "{figures:?}");
                assert!(near(figures.held.sessions_mean, f64::from(20 * (backups + 1))));
                assert!(figures.any_node.messages <= expected + 5.0, "{figures:?}");
                assert_eq!((figures.refused, figures.idle_live.messages), (0, 0.0));
            }
            assert!(near(few.sticky.bytes, many.sticky.bytes), "{few:?} {many:?}");
            assert!(near(few.held.bytes_mean, many.held.bytes_mean), "{few:?} {many:?}");
        }
    }

    #[test]
    fn with_a_copy_everywhere_a_write_costs_two_messages_per_member() {
        for members in [3, 9] {
            let figures = measure(&small(members, Copies::All), 1);
            let others = (members - 1) as f64;
            assert!(near(figures.sticky.messages, 2.0 * others), "{figures:?}");
            assert!(near(figures.held.sessions_mean, 20.0 * members as f64), "{figures:?}");
        }
    }

    /// Tests rule suspect-silent-peers (D1): two heartbeats per second to each neighbour.
    #[test]
    #[ignore = "long; `cargo x ci test` runs it"]
    fn heartbeats_go_to_neighbours_only() {
        for members in [2, 8, 17, 30] {
            let plan = Plan { sessions: 5, ..small(members, crate::copies(2)) };
            let figures = measure(&plan, 1);
            let neighbours = (members - 1).min(2 * NEIGHBOURS_PER_SIDE) as f64;
            assert!(near(figures.idle_heartbeats.messages, 2.0 * neighbours), "{figures:?}");
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_results() {
        let plan = small(6, Copies::All);
        assert_eq!(measure(&plan, 7), measure(&plan, 7));
        assert_ne!(measure(&plan, 7), measure(&plan, 8));
    }
}
