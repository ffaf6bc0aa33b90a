//! The task that resolves the seeds and asks the addresses which node runs there. It never stops:
//! another cluster may appear behind them at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use transport::{Endpoint, IdentifyError, NodeName};

use crate::config::Address;

/// A DNS name may have many addresses; no more than these are tried.
const ADDRESSES_PER_SEED_MAX: usize = 64;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a member resolves its seeds. Other nodes do so in each round.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// How often an address without a connected node is asked.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// How long an answer, and then a refusal by ICMP, is awaited before the next probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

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
    /// The nodes that need not be asked: this one, and those that it is connected with.
    pub(super) known: BTreeSet<NodeName>,
    pub(super) is_member: bool,
}

/// The results so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// The addresses of each seed and former member. One that is missing was not resolved yet.
    pub(super) resolved: BTreeMap<Address, Vec<SocketAddr>>,
    pub(super) answers: BTreeMap<SocketAddr, Answer>,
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
    loop {
        let is_round = tokio::select! {
            _ = rounds.tick() => true,
            Some((seed, addresses)) = lookups.next() => {
                found.send_modify(|found| drop(found.resolved.insert(seed, addresses)));
                false
            }
            Some((address, answer)) = questions.next() => {
                found.send_modify(|found| drop(found.answers.insert(address, answer)));
                continue;
            }
        };
        let Wanted { former, known, is_member } = wanted.borrow().clone();
        let targets: BTreeSet<&Address> = seeds.iter().chain(&former).collect();
        if is_round && (!is_member || resolved_at.elapsed() >= RESOLVE_INTERVAL) {
            resolved_at = Instant::now();
            for target in &targets {
                lookups.start((*target).clone(), resolve((*target).clone()));
            }
        }
        found.send_modify(|Found { resolved, answers }| {
            resolved.retain(|target, _| targets.contains(target));
            let addresses: BTreeSet<SocketAddr> = resolved.values().flatten().copied().collect();
            answers.retain(|address, _| addresses.contains(address));
            for address in addresses {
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

async fn resolve(seed: Address) -> Vec<SocketAddr> {
    let resolved = tokio::net::lookup_host((seed.host(), seed.port()));
    match timeout(RESOLVE_TIMEOUT, resolved).await {
        Ok(Ok(addresses)) => addresses.take(ADDRESSES_PER_SEED_MAX).collect(),
        Ok(Err(error)) => {
            tracing::debug!("seed {seed}: {error}");
            Vec::new()
        }
        Err(_) => Vec::new(),
    }
}

async fn ask(endpoint: Endpoint, address: SocketAddr) -> Answer {
    tokio::select! {
        identified = endpoint.identify(address) => match identified {
            Ok(name) => Answer::Node(name),
            Err(IdentifyError::NoAnswer { .. }) => Answer::Silent,
            Err(IdentifyError::Dial { .. }) => Answer::Closed,
            Err(error @ (IdentifyError::Refused { .. } | IdentifyError::RefusedByPeer { .. })) => {
                Answer::Refused(error.to_string())
            }
        },
        Ok(()) = until_refused(address) => Answer::Closed,
    }
}

/// Completes if the host says that nothing listens at the address. The socket of the endpoint is
/// not connected, so the system does not report that to it.
async fn until_refused(address: SocketAddr) -> std::io::Result<()> {
    tokio::time::sleep(PROBE_INTERVAL).await;
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect(address)?;
    loop {
        let sent = socket.send(&[]);
        tokio::time::sleep(PROBE_INTERVAL).await;
        let error = sent.err().or(socket.take_error()?);
        if error.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_port_refuses_and_a_mute_one_does_not() {
        let mute = UdpSocket::bind("127.0.0.1:0").unwrap();
        // It takes packets only from `mute`, and keeps the port from other tests.
        let closed = UdpSocket::bind("127.0.0.1:0").unwrap();
        closed.connect(mute.local_addr().unwrap()).unwrap();
        tokio::select! {
            refused = until_refused(closed.local_addr().unwrap()) => refused.unwrap(),
            _ = until_refused(mute.local_addr().unwrap()) => panic!("a mute port has refused"),
        }
    }
}
