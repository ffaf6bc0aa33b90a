//! The task that resolves the seeds and asks the addresses which node runs there. It never stops:
//! another cluster may appear behind them at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use transport::{Endpoint, IdentifyError, NodeName, Obstacle};

use crate::config::Address;

/// A DNS name may have many addresses; no more than these are tried.
const ADDRESSES_PER_SEED_MAX: usize = 64;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a member resolves its seeds. Other nodes do so in each round.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// How often an address without a connected node is asked.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Once in this many rounds, the address of one lost member is asked. Most belong to machines that
/// are gone, so their number must not raise the traffic.
const ROUNDS_PER_LOST: usize = 4;

/// How long an answer is awaited before the path is probed.
const PROBE_DELAY: Duration = Duration::from_millis(250);

/// What was last found at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Nothing, or nothing yet.
    Silent,
    /// The host refuses the packet, or this node cannot send there.
    Closed,
    /// A process that is not a node of this cluster, or refuses this one; with cause and remedy.
    Refused(String),
    Node(NodeName),
}

/// What the membership task wants to have searched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    /// Addresses of removed members, which may run another cluster now.
    pub(super) former: BTreeSet<Address>,
    /// The same for members that nobody expects back. They are asked in turn.
    pub(super) lost: Vec<Address>,
    /// The nodes that need not be asked: this one, and those that it is connected with.
    pub(super) known: BTreeSet<NodeName>,
    pub(super) is_member: bool,
}

/// The results so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// The addresses of each seed and former member. One that is missing was not resolved yet.
    pub(super) resolved: BTreeMap<Address, Vec<SocketAddr>>,
    /// Why a name has resolved to no address.
    pub(super) lookup_errors: BTreeMap<Address, String>,
    pub(super) answers: BTreeMap<SocketAddr, Answer>,
    /// Why an address is silent or closed, with the remedy, if the system reveals it.
    pub(super) causes: BTreeMap<SocketAddr, String>,
}

impl Found {
    fn record_lookup(&mut self, seed: Address, resolved: Result<Vec<SocketAddr>, String>) {
        self.lookup_errors.remove(&seed);
        self.lookup_errors.extend(resolved.clone().err().map(|error| (seed.clone(), error)));
        self.resolved.insert(seed, resolved.unwrap_or_default());
    }

    fn record_answer(&mut self, address: SocketAddr, answer: Answer, cause: Option<String>) {
        self.causes.remove(&address);
        self.causes.extend(cause.map(|cause| (address, cause)));
        self.answers.insert(address, answer);
    }
}

// Rule keep-searching (G7).
pub(super) async fn search(
    endpoint: Endpoint,
    seeds: Vec<Address>,
    wanted: watch::Receiver<Wanted>,
    found: watch::Sender<Found>,
) {
    let mut rounds = tokio::time::interval(ROUND_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut lookups = Tasks::default();
    let mut questions = Tasks::default();
    let mut resolved_at = Instant::now();
    let mut round = 0;
    loop {
        let is_round = tokio::select! {
            _ = rounds.tick() => true,
            Some((seed, resolved)) = lookups.next() => {
                found.send_modify(|found| found.record_lookup(seed, resolved));
                false
            }
            Some((address, (answer, cause))) = questions.next() => {
                found.send_modify(|found| found.record_answer(address, answer, cause));
                continue;
            }
        };
        let Wanted { former, lost, known, is_member } = wanted.borrow().clone();
        let targets: BTreeSet<&Address> = seeds.iter().chain(&former).chain(&lost).collect();
        round += usize::from(is_round);
        let in_turn = lost.get(round / ROUNDS_PER_LOST % lost.len().max(1));
        let in_turn = in_turn.filter(|_| round.is_multiple_of(ROUNDS_PER_LOST));
        if is_round && (!is_member || resolved_at.elapsed() >= RESOLVE_INTERVAL) {
            resolved_at = Instant::now();
            for target in &targets {
                lookups.start((*target).clone(), resolve((*target).clone()));
            }
        }
        found.send_modify(|Found { resolved, lookup_errors, answers, causes }| {
            resolved.retain(|target, _| targets.contains(target));
            lookup_errors.retain(|target, _| targets.contains(target));
            let addresses: BTreeSet<SocketAddr> = resolved.values().flatten().copied().collect();
            answers.retain(|address, _| addresses.contains(address));
            causes.retain(|address, _| addresses.contains(address));
            let asked = seeds.iter().chain(&former).chain(in_turn);
            for &address in asked.filter_map(|target| resolved.get(target)).flatten() {
                let is_due = match answers.get(&address) {
                    None => true,
                    Some(Answer::Node(name)) if known.contains(name) => false,
                    Some(_) => is_round,
                };
                if is_due {
                    questions.start(address, ask(endpoint.clone(), address));
                }
            }
        });
    }
}

/// At most one running task for each key.
struct Tasks<K, T> {
    running: JoinSet<(K, T)>,
    keys: BTreeSet<K>,
}

impl<K, T> Default for Tasks<K, T> {
    fn default() -> Self {
        Self { running: JoinSet::new(), keys: BTreeSet::new() }
    }
}

impl<K: Clone + Ord + Send + 'static, T: Send + 'static> Tasks<K, T> {
    fn start(&mut self, key: K, task: impl Future<Output = T> + Send + 'static) {
        if self.keys.insert(key.clone()) {
            self.running.spawn(async move { (key, task.await) });
        }
    }

    async fn next(&mut self) -> Option<(K, T)> {
        let (key, result) = self.running.join_next().await?.ok()?;
        self.keys.remove(&key);
        Some((key, result))
    }
}

async fn resolve(seed: Address) -> Result<Vec<SocketAddr>, String> {
    let resolved = tokio::net::lookup_host((seed.host(), seed.port()));
    match timeout(RESOLVE_TIMEOUT, resolved).await {
        Ok(Ok(addresses)) => Ok(addresses.take(ADDRESSES_PER_SEED_MAX).collect()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the name server does not answer".to_owned()),
    }
}

/// The answer, and the cause if there is none.
async fn ask(endpoint: Endpoint, address: SocketAddr) -> (Answer, Option<String>) {
    let mut cause = None;
    let until_closed = async {
        tokio::time::sleep(PROBE_DELAY).await;
        cause = Some(match transport::probe(address).await {
            Obstacle::Closed => return,
            Obstacle::SmallMtu => "the MTU of the path is too small for QUIC, which sends 1200 \
                                   bytes of UDP; raise it to at least 1280"
                .to_owned(),
            Obstacle::Unreachable(error) => {
                let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
                format!("{error}; check this machine's {family} routes, and the firewalls for UDP")
            }
        });
        // A node may run behind the obstacle, so the address is silent, not closed.
        std::future::pending::<()>().await;
    };
    let identified = tokio::select! {
        identified = endpoint.identify(address) => identified,
        () = until_closed => return (Answer::Closed, None),
    };
    match identified {
        Ok(name) => (Answer::Node(name), None),
        Err(IdentifyError::NoAnswer { .. }) => (Answer::Silent, cause),
        Err(IdentifyError::Dial { .. }) if address.is_ipv6() && endpoint.local_addr().is_ipv4() => {
            let cause = "it is an IPv6 address, and this node listens only on IPv4; correct \
                         cluster.seeds or node.listen";
            (Answer::Closed, Some(cause.to_owned()))
        }
        Err(IdentifyError::Dial { source, .. }) => {
            (Answer::Closed, Some(format!("{source}; correct cluster.seeds")))
        }
        Err(error @ (IdentifyError::Refused { .. } | IdentifyError::RefusedByPeer { .. })) => {
            (Answer::Refused(error.to_string()), None)
        }
    }
}
