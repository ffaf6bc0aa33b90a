//! An attacker has stolen the identity of a member and floods the other members with messages.
//! Clients without a valid certificate connect at the same time. Users of the honest nodes must not
//! notice anything, and no node may panic or use much more memory. Only a forged member list of a
//! higher generation is believed, and the cluster must heal by itself after the revocation.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum as _;
use tokio::runtime::Runtime;

use super::load_test::start_founders;
use super::untouched_sessions::UntouchedSessions;
use super::{LoadTest, ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, Setup, members, node_name};
use crate::hostile::{
    Attack, AttackCounters, ConnectionAttempts, DatagramFlood, ForgedList, Forgery, LossyRelay,
    RunningAttack, StolenIdentity, UnauthenticatedClient,
};
use crate::wait::{run_for, wait_until};

/// The honest nodes, which are the voters.
const HONEST: [usize; 3] = [0, 1, 2];

/// The member whose identity is stolen. The nodes with smaller names choose its links.
const STOLEN: usize = 3;

/// A node that never runs. Its certificate is stolen too.
const UNUSED: usize = 4;

/// Number of waits for requests before memory is measured for the first time.
const WARM_UP: usize = 8;

const DATAGRAMS_PER_SECOND: u32 = 10_000;

/// Memory that an honest node may gain during one attack.
const GROWTH_KIB_MAX: u64 = 16 << 10;

const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// At least one in this many messages must have been counted. The others were still on their way,
/// or used another lane.
const COUNTED_DIVISOR: u64 = 4;

/// Attacks over a lossy network last this many times longer, because each new link takes longer.
const LOSSY_FACTOR: u32 = 3;

/// An attack is repeated if the removal or silence of the attacker has spoilt it, up to this many attempts.
const ATTEMPTS_MAX: usize = 3;

/// Longest time until all nodes know a revoked certificate.
const REVOKED_WITHIN: Duration = Duration::from_secs(90);

/// How long the attacker and the real member use the same name.
const SAME_NAME_FOR: Duration = Duration::from_secs(6);

/// Attacks of a node that is not a member, and the counters of refused messages.
const ATTACKS_OF_NON_MEMBERS: [(Attack, &str); 4] = [
    (Attack::ForwardedEdits, "meters.frames_of_strangers"),
    (Attack::FalseSnapshots, "meters.cluster_snapshots_refused"),
    (Attack::ForbiddenCommands, "meters.requests_denied"),
    (Attack::RaftRequests, "meters.requests_denied"),
];

/// One value for each honest node.
type PerNode = BTreeMap<usize, u64>;

pub(super) fn all_attacks(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    // Nodes look for a new revocation list at this interval.
    let variables = &[("REPLICA__NODE__RELOAD_INTERVAL", "1s")];
    let setup = Setup { variables, joining_later: 2, ..Setup::default() };
    let mut cluster = run.prepare(HONEST.len(), setup)?;
    start_founders(&mut cluster, HONEST.len())?;
    cluster.start_node(STOLEN)?;
    cluster.wait_for_full_copies()?;
    let sessions = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    let runtime = runtime_with_one_worker()?;
    let _context = runtime.enter();
    run.under_load(&mut cluster, Some(&sessions), |test| {
        let mut attacker = Attacker::start(test, &runtime, run.settings.fault)?;
        attacker.attack_in_every_way(test)?;
        attacker.attack_over_lossy_network(test)?;
        attacker.connect_without_authentication(test)?;
        attacker.attack_after_removal(test)?;
        attacker.use_revoked_certificate(test)?;
        attacker.meet_the_real_member(test)
    })
}

fn runtime_with_one_worker() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?)
}

struct Attacker<'r> {
    runtime: &'r Runtime,
    identity: Arc<StolenIdentity>,
    /// Length of each attack.
    length: Duration,
    /// Resident memory before all attacks.
    initial_memory: PerNode,
}

impl<'r> Attacker<'r> {
    fn start(test: &mut LoadTest<'_>, runtime: &'r Runtime, length: Duration) -> Result<Self> {
        for _ in 0..WARM_UP {
            test.wait_for_requests()?;
        }
        test.measure_for("before", length)?;
        // Nodes may forward writes to the attacker, which owns sessions. No client uses it
        // directly, so this excuses nothing else.
        test.begin_recurring_disruption([STOLEN]);
        let identity = steal_identity(test, runtime)?;
        let mut attacker = Self { runtime, identity, length, initial_memory: PerNode::new() };
        let name = format!("the attacker behaves like {}", node_name(STOLEN));
        attacker.attack_as_member(test, &name, &honest_nodes(test.cluster), None, length)?;
        attacker.initial_memory = resident_bytes(test.cluster)?;
        Ok(attacker)
    }

    /// If the attacker was removed, lets the real member join and steals its new identity.
    fn become_member(&mut self, test: &mut LoadTest<'_>) -> Result<()> {
        if !self.is_member(test.cluster)? {
            test.start(STOLEN)?;
            test.wait_for_full_copies(Instant::now())?;
            self.identity = steal_identity(test, self.runtime)?;
        }
        Ok(())
    }

    fn attack_in_every_way(&mut self, test: &mut LoadTest<'_>) -> Result<()> {
        for attack in Attack::value_variants().iter().copied() {
            let (name, nodes) = (attack.profile().name, honest_nodes(test.cluster));
            let denied = denied_requests(test.cluster)?;
            self.attack_as_member(test, name, &nodes, Some(attack), self.length)?;
            if attack == Attack::ForbiddenCommands {
                check_commands_were_denied(test, name, denied)?;
            }
        }
        Ok(())
    }

    /// A third of the datagrams is lost, so that streams arrive with gaps.
    fn attack_over_lossy_network(&mut self, test: &mut LoadTest<'_>) -> Result<()> {
        let start = |node| self.runtime.block_on(LossyRelay::start(test.cluster.quic(node)));
        let relays = HONEST.into_iter().map(start).collect::<Result<Vec<LossyRelay>>>()?;
        let nodes: Vec<(usize, SocketAddr)> =
            HONEST.into_iter().zip(relays.iter().map(|relay| relay.address)).collect();
        // Before and after this, nodes may not know that the earlier links have ended.
        self.identity.restart();
        let (name, length) = ("gaps in streams", LOSSY_FACTOR * self.length);
        self.attack_as_member(test, name, &nodes, Some(Attack::RepairRequests), length)?;
        self.identity.restart();
        let dropped: Vec<u64> = relays.iter().map(LossyRelay::dropped).collect();
        ensure!(dropped.iter().all(|count| *count > 0), "no datagram was dropped: {dropped:?}");
        test.note(format!("{name}: {dropped:?} datagrams were dropped"));
        Ok(())
    }

    /// Nodes rightly close a link that has lost all datagrams for seconds. They remove an attacker
    /// whose links are down too often, and then ignore its messages. On a lossy network, a handshake
    /// can also take as long as the whole attack.
    fn attack_as_member(
        &mut self,
        test: &mut LoadTest<'_>,
        name: &str,
        nodes: &[(usize, SocketAddr)],
        attack: Option<Attack>,
        length: Duration,
    ) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            self.become_member(test)?;
            if self.attack(test, name, nodes, attack, length)? {
                return Ok(());
            }
        }
        bail!("{name}: the attacker was removed or silent in each of {ATTEMPTS_MAX} attempts")
    }

    /// Attacks nodes in one way, and checks the counters of both ends. Returns false if they are
    /// wrong, and the attacker was removed, has been silent for seconds, or could send nothing.
    fn attack(
        &self,
        test: &mut LoadTest<'_>,
        name: &str,
        nodes: &[(usize, SocketAddr)],
        attack: Option<Attack>,
        length: Duration,
    ) -> Result<bool> {
        test.step(name);
        let counter = attack.map_or("network.links_up", |attack| attack.profile().counter);
        let before = counters(test.cluster, counter)?;
        let until = tokio::time::Instant::now() + length;
        let running = self.identity.attack(test.cluster, nodes, attack, until)?;
        let mut is_serving = true;
        self.measure_memory(test, name, |cluster| {
            if attack == Some(Attack::CloseReasons) {
                is_serving &= HONEST.iter().all(|node| serves_all_sessions(cluster, *node));
            }
            running.is_over()
        })?;
        ensure!(is_serving, "{name}: a node has stopped serving");
        let is_removed = !self.is_member(test.cluster)?;
        if is_removed {
            test.note(format!("{name}: the attacker was removed"));
        }
        for ((node, _), counters) in nodes.iter().zip(&running.counters) {
            let counted = test.cluster.counter(*node, counter)? - before[node];
            let result =
                format!("{name} at {}: {counters:?}, {counter} +{counted}", node_name(*node));
            let checked = check_counters(counters, counted, counter, attack);
            let was_silent = counters.links_closed_as_silent.load(Ordering::Relaxed) > 0
                || (attack.is_some() && counters.sent.load(Ordering::Relaxed) == 0);
            if checked.is_err() && (is_removed || was_silent) {
                test.note(result);
                return Ok(false);
            }
            checked.with_context(|| result.clone())?;
            test.note(result);
        }
        Ok(true)
    }

    /// Clients connect that are refused before they become peers, or that send nothing.
    fn connect_without_authentication(&mut self, test: &mut LoadTest<'_>) -> Result<()> {
        self.become_member(test)?;
        // The attacker only keeps its links, so that no member is removed.
        let clients = UnauthenticatedClient::value_variants();
        let until = tokio::time::Instant::now() + 4 * self.length * clients.len() as u32;
        let idle = self.identity.attack(test.cluster, &honest_nodes(test.cluster), None, until)?;
        wait_for_links(&idle)?;
        // The handshakes keep a worker busy for seconds. On the worker of `idle`, they would delay its
        // refusal of a forwarded write until no other owner can take that write.
        let runtime = runtime_with_one_worker()?;
        let _context = runtime.enter();
        let links_down = counters(test.cluster, "network.links_down")?;
        for client in clients.iter().copied() {
            let (name, counter) = client.name_and_counter();
            test.step(name);
            let before = counters(test.cluster, counter)?;
            // Longer than a node waits for the end of a handshake. Silent clients first need seconds
            // for hundreds of whole ones.
            let length = match client.waits_for_timeout() {
                true if client == UnauthenticatedClient::Silent => 3 * self.length,
                true => 2 * self.length,
                false => self.length,
            };
            let until = tokio::time::Instant::now() + length;
            let start = |node| ConnectionAttempts::start(test.cluster, node, client, until);
            let attempts = HONEST.into_iter().map(start).collect::<Result<Vec<_>>>()?;
            self.measure_memory(test, name, |_| attempts.iter().all(ConnectionAttempts::are_over))?;
            for (node, attempts) in HONEST.into_iter().zip(&attempts) {
                let counted = || test.cluster.counter(node, counter).unwrap_or(0);
                wait_until(counter, || counted() > before[&node])?;
                let (counted, started) = (counted() - before[&node], attempts.started());
                let node = node_name(node);
                test.note(format!("{name} at {node}: {started} connections, {counter} +{counted}"));
            }
        }
        self.flood_with_datagrams(test)?;
        let after = counters(test.cluster, "network.links_down")?;
        drop(idle);
        let is_correct = after == links_down || !self.is_member(test.cluster)?;
        ensure!(is_correct, "members lost links: {links_down:?} became {after:?}");
        Ok(())
    }

    fn flood_with_datagrams(&self, test: &mut LoadTest<'_>) -> Result<()> {
        let (name, counter) = ("invalid datagrams", "network.datagrams_stray");
        test.step(name);
        let before = counters(test.cluster, counter)?;
        let start = |node| DatagramFlood::start(test.cluster.quic(node), DATAGRAMS_PER_SECOND);
        let floods = HONEST.into_iter().map(start).collect::<Result<Vec<DatagramFlood>>>()?;
        let started = Instant::now();
        self.measure_memory(test, name, |_| started.elapsed() > self.length)?;
        for (node, flood) in HONEST.into_iter().zip(floods) {
            let (sent, counted) =
                (flood.stop(), test.cluster.counter(node, counter)? - before[&node]);
            let node = node_name(node);
            ensure!(counted > 0, "{name}: {node} has counted none of {sent}");
            test.note(format!("{name} at {node}: {sent} sent, {counter} +{counted}"));
        }
        Ok(())
    }

    /// Waits until the attacker is removed. It must not become a member again.
    fn attack_after_removal(&mut self, test: &mut LoadTest<'_>) -> Result<()> {
        let is_removed =
            |cluster: &Cluster| HONEST.iter().all(|node| !has_member(cluster, *node, STOLEN));
        test.wait_until("the attacker is removed", is_removed)?;
        self.attack_as_non_member(test, &self.identity, "removed member")?;
        ensure!(is_removed(test.cluster), "the removed attacker has become a member again");
        Ok(())
    }

    /// Uses the certificate of a node that never was a member, at last for a member list of the
    /// largest generation. The certificate is then revoked at one node.
    fn use_revoked_certificate(&self, test: &mut LoadTest<'_>) -> Result<()> {
        let identity = StolenIdentity::of_unused_node(test.cluster, UNUSED, HONEST[0]);
        let identity = Arc::new(self.runtime.block_on(identity)?);
        self.attack_as_non_member(test, &identity, "unknown node")?;
        test.begin_disruption(HONEST);
        let forgery = Forgery::of_largest_generation(ForgedList::WithGhost);
        let attack = Some(Attack::ForgedGeneration(forgery));
        let until = tokio::time::Instant::now() + REVOKED_WITHIN;
        let running = identity.attack(test.cluster, &honest_nodes(test.cluster), attack, until)?;
        test.wait_until("all nodes follow the forged list", |cluster| {
            cluster.all(|status| forgery.is_followed(status))
        })?;
        wait_for_links(&running)?;
        let counter = "network.refused.revoked";
        let before = counters(test.cluster, counter)?;
        test.cluster.revoke(UNUSED, HONEST[0])?;
        let since = Instant::now();
        test.wait_until("all nodes refuse the certificate", |cluster| {
            let refused = counters(cluster, counter);
            refused.is_ok_and(|now| now.iter().all(|(node, count)| *count > before[node]))
        })?;
        let closed = running.each(|counters| &counters.links_closed_by_node);
        ensure!(closed.iter().all(|count| *count > 0), "revoked, but not all closed: {closed:?}");
        test.wait_until("the cluster has healed", |cluster| forgery.is_overcome(cluster))?;
        let seconds = since.elapsed().as_secs_f64();
        test.note(format!("forged generation: healed {seconds:.1} s after the revocation"));
        test.end_disruption();
        test.begin_disruption([STOLEN]);
        Ok(())
    }

    /// Sends messages that only members or voters may send.
    fn attack_as_non_member(
        &self,
        test: &mut LoadTest<'_>,
        identity: &Arc<StolenIdentity>,
        who: &str,
    ) -> Result<()> {
        for (attack, counter) in ATTACKS_OF_NON_MEMBERS {
            let name = format!("{who}: {}", attack.profile().name);
            test.step(&name);
            let until = tokio::time::Instant::now() + self.length;
            let before = counters(test.cluster, counter)?;
            let denied = denied_requests(test.cluster)?;
            let nodes = honest_nodes(test.cluster);
            let running = identity.attack(test.cluster, &nodes, Some(attack), until)?;
            self.measure_memory(test, &name, |_| running.is_over())?;
            if attack == Attack::ForbiddenCommands {
                // Only the leader counts them. The others only say that they do not lead.
                check_commands_were_denied(test, &name, denied)?;
                continue;
            }
            for (node, sent) in HONEST.into_iter().zip(running.each(|counters| &counters.sent)) {
                let refused = test.cluster.counter(node, counter)? - before[&node];
                let result =
                    format!("{name} at {}: {sent} sent, {counter} +{refused}", node_name(node));
                ensure!(sent > 0 && refused > 0, "not refused: {result}");
                let counts_all = attack == Attack::ForwardedEdits;
                let is_enough = !counts_all || refused >= sent / COUNTED_DIVISOR;
                ensure!(is_enough, "not all were refused: {result}");
                test.note(result);
            }
        }
        Ok(())
    }

    /// The real member starts again while the attacker uses its name.
    fn meet_the_real_member(&mut self, test: &mut LoadTest<'_>) -> Result<()> {
        let name = "two processes with one name";
        let until = tokio::time::Instant::now() + SAME_NAME_FOR;
        let idle = self.identity.attack(test.cluster, &honest_nodes(test.cluster), None, until)?;
        let links = || idle.each(|counters| &counters.links).into_iter().sum::<u64>();
        wait_until("the attacker has a link", || links() > 0)?;
        test.cluster.spawn(STOLEN)?;
        self.measure_memory(test, name, |_| idle.is_over())?;
        test.note(format!("{name}: the attacker had {} links", links()));
        let since = Instant::now();
        test.cluster.wait_until_serving(STOLEN)?;
        test.end_downtime(STOLEN);
        test.wait_for_full_copies(since)?;
        test.end_disruption();
        for node in HONEST {
            ensure!(test.cluster.process(node)?.panics() == 0, "{} panicked", node_name(node));
        }
        test.wait_for_requests()
    }

    /// Whether all honest nodes consider the attacker a member.
    fn is_member(&self, cluster: &Cluster) -> Result<bool> {
        let mut is_member = true;
        for node in HONEST {
            let status = cluster.status(node)?;
            let mut members = status["members"].as_array().into_iter().flatten();
            is_member &=
                members.any(|member| member["incarnation"] == self.identity.incarnation().0);
        }
        Ok(is_member)
    }

    /// Measures memory and latencies until `is_over`. Fails if a node uses much more memory.
    fn measure_memory(
        &self,
        test: &mut LoadTest<'_>,
        name: &str,
        mut is_over: impl FnMut(&Cluster) -> bool,
    ) -> Result<()> {
        let before = resident_bytes(test.cluster)?;
        let mut peak = before.clone();
        test.measure(name, |test| {
            while !is_over(test.cluster) {
                run_for(MEMORY_INTERVAL);
                for (node, bytes) in resident_bytes(test.cluster)? {
                    peak.entry(node).and_modify(|peak| *peak = bytes.max(*peak));
                }
            }
            Ok(())
        })?;
        let growth_kib = |before: &PerNode| -> Vec<u64> {
            let all = peak.iter();
            all.map(|(node, peak)| {
                peak.saturating_sub(before.get(node).copied().unwrap_or(*peak)) >> 10
            })
            .collect()
        };
        let (growth, total) = (growth_kib(&before), growth_kib(&self.initial_memory));
        let is_small = growth.iter().all(|kib| *kib <= GROWTH_KIB_MAX);
        ensure!(is_small, "{name}: the nodes grew by {growth:?} KiB");
        test.note(format!("{name}: the nodes grew by {growth:?} KiB, by {total:?} KiB in total"));
        Ok(())
    }
}

/// Checks the effect of an attack on one node. `counted` is the increase of the node's own counter.
fn check_counters(
    counters: &AttackCounters,
    counted: u64,
    counter: &str,
    attack: Option<Attack>,
) -> Result<()> {
    let AttackCounters { sent, links, links_closed_by_node, received, .. } = counters;
    let [sent, links, closed, received] =
        [sent, links, links_closed_by_node, received].map(|count| count.load(Ordering::Relaxed));
    ensure!(links > 0 && counted > 0, "the attack had no effect");
    let Some(attack) = attack else { return Ok(()) };
    ensure!(sent > 0, "nothing was sent");
    let reads_responses = attack != Attack::UnreadResponses;
    ensure!((received > 0) == reads_responses, "responses are read only in some attacks");
    ensure!(closed == 0, "the node closes links only if it must");
    let counts_all = counter.ends_with("frames_received");
    ensure!(!counts_all || counted >= sent / COUNTED_DIVISOR, "most messages did not arrive");
    Ok(())
}

/// Checks that the leader has refused forbidden commands, and that no member was removed.
fn check_commands_were_denied(test: &mut LoadTest<'_>, name: &str, before: u64) -> Result<()> {
    let count = denied_requests(test.cluster)?.saturating_sub(before);
    ensure!(count > 0, "{name}: no command has reached the leader");
    let cluster = &*test.cluster;
    let is_complete =
        HONEST.iter().all(|node| HONEST.iter().all(|member| has_member(cluster, *node, *member)));
    ensure!(is_complete, "{name}: a member was removed");
    test.note(format!("{name}: {count} were denied"));
    Ok(())
}

/// Steals the identity of the running member, and kills its process.
fn steal_identity(test: &mut LoadTest<'_>, runtime: &Runtime) -> Result<Arc<StolenIdentity>> {
    let identity = runtime.block_on(StolenIdentity::of_member(test.cluster, STOLEN, UNUSED))?;
    test.kill(STOLEN)?;
    Ok(Arc::new(identity))
}

fn wait_for_links(attack: &RunningAttack) -> Result<()> {
    wait_until("the attacker has a link with each node", || {
        attack.each(|counters| &counters.links).iter().all(|links| *links > 0)
    })
}

fn serves_all_sessions(cluster: &Cluster, node: usize) -> bool {
    cluster.status(node).is_ok_and(|status| {
        status["health"].as_str().is_some_and(|health| health.starts_with("ok"))
    })
}

fn has_member(cluster: &Cluster, node: usize, member: usize) -> bool {
    cluster.status(node).is_ok_and(|status| members(&status).contains(&node_name(member)))
}

fn honest_nodes(cluster: &Cluster) -> Vec<(usize, SocketAddr)> {
    HONEST.map(|node| (node, cluster.quic(node))).to_vec()
}

/// Requests that the honest nodes refused because the sender may not make them.
fn denied_requests(cluster: &Cluster) -> Result<u64> {
    Ok(counters(cluster, "meters.requests_denied")?.values().sum())
}

fn counters(cluster: &Cluster, counter: &str) -> Result<PerNode> {
    HONEST.into_iter().map(|node| Ok((node, cluster.counter(node, counter)?))).collect()
}

fn resident_bytes(cluster: &Cluster) -> Result<PerNode> {
    HONEST.into_iter().map(|node| Ok((node, cluster.process(node)?.resident_bytes()?))).collect()
}
