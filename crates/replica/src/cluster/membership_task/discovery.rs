//! Finds the addresses of the other nodes: members from the view, seeds from the configuration and
//! DNS. Tells the endpoint which peers to connect to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use membership::{RaftId, RaftNode};
use protocol::View;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, timeout};
use transport::{Endpoint, NodeName, PeerAddress};

use super::LocalNode;
use crate::cluster::driver::Driver;
use crate::config::Address;

/// A DNS name may have many addresses; no more than these are tried.
const ADDRESSES_PER_SEED_MAX: usize = 64;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// Results of the search that wait for the membership task.
const FOUND_MAX: usize = 64;

#[derive(Debug)]
enum DiscoveryResult {
    /// The addresses that the seeds resolve to, each with its seed.
    Addresses(BTreeMap<SocketAddr, Address>),
    /// A node answers at an address.
    Node { name: NodeName, address: SocketAddr },
    /// No node answers at that address.
    NoNode(SocketAddr),
    /// The seeds resolve to this number of nodes, this one included.
    Count(usize),
}

pub(super) struct Discovery {
    seeds: Seeds,
    addresses: PeerAddresses,
    /// The peers that the endpoint was last told to connect with.
    connected_to: Vec<PeerAddress>,
    needs_seeds: Arc<AtomicBool>,
    found: mpsc::Receiver<DiscoveryResult>,
    search: AbortHandle,
}

impl Discovery {
    /// Starts to search for the nodes behind the seeds.
    pub(super) fn start(endpoint: &Endpoint, local: &LocalNode, seeds: &[Address]) -> Self {
        let (sender, found) = mpsc::channel(FOUND_MAX);
        let needs_seeds = Arc::new(AtomicBool::new(true));
        let (endpoint, own_name) = (endpoint.clone(), local.name.clone());
        let is_other = |seed: &&Address| seed.to_string() != local.address;
        let search = search(endpoint, own_name, seeds.to_vec(), needs_seeds.clone(), sender);
        Self {
            seeds: Seeds {
                others: seeds.iter().filter(is_other).cloned().collect(),
                resolved: BTreeMap::new(),
                names: BTreeMap::new(),
            },
            addresses: PeerAddresses::default(),
            connected_to: Vec::new(),
            needs_seeds,
            found,
            search: tokio::spawn(search).abort_handle(),
        }
    }

    /// Waits for the next result of the search and records it. Returns the number of nodes, if the
    /// result tells it. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<usize> {
        let Some(result) = self.found.recv().await else { return std::future::pending().await };
        match result {
            DiscoveryResult::Addresses(resolved) => {
                self.seeds.names.retain(|address, _| resolved.contains_key(address));
                self.seeds.resolved = resolved;
            }
            DiscoveryResult::Node { name, address } => {
                self.seeds.names.insert(address, name.clone());
                self.addresses.seeds.insert(name, address.to_string());
            }
            DiscoveryResult::NoNode(address) => drop(self.seeds.names.remove(&address)),
            DiscoveryResult::Count(nodes) => return Some(nodes),
        }
        None
    }

    /// The seeds that lead to no connected node.
    pub(super) fn silent_seeds(&self, driver: &Driver) -> Vec<&Address> {
        let peers = driver.endpoint.status();
        self.seeds.silent(peers.iter().filter_map(|peer| peer.remote))
    }

    /// The addresses at which this name answers, if there are several.
    pub(super) fn duplicate_addresses(&self, name: &NodeName) -> Vec<SocketAddr> {
        self.seeds.duplicates(name)
    }

    pub(super) fn handle_view(&mut self, view: &View, voters: &BTreeMap<RaftId, RaftNode>) {
        self.addresses.handle_view(view, voters);
    }

    /// Tells the endpoint which peers to connect to, if that has changed.
    pub(super) fn connect(&mut self, driver: &Driver) {
        let connected = driver.connected_peers();
        let needs_seeds = connected.is_empty() || self.addresses.members.is_empty();
        self.needs_seeds.store(needs_seeds, Ordering::Relaxed);
        let peers = self.addresses.peers(&connected);
        if peers != self.connected_to {
            driver.endpoint.set_peers(peers.clone());
            self.connected_to = peers;
        }
    }
}

impl Drop for Discovery {
    fn drop(&mut self) {
        self.search.abort();
    }
}

#[derive(Debug)]
struct Seeds {
    /// `cluster.seeds`, except this node.
    others: Vec<Address>,
    /// The addresses that the seeds resolve to.
    resolved: BTreeMap<SocketAddr, Address>,
    /// The node that last answered at each address.
    names: BTreeMap<SocketAddr, NodeName>,
}

impl Seeds {
    /// The seeds that lead neither to a node that answers nor to one of the connected processes.
    fn silent(&self, connected: impl Iterator<Item = SocketAddr>) -> Vec<&Address> {
        // An IPv6 socket reports IPv4 peers as IPv4-mapped addresses.
        let connected = connected.map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
        let answering = connected.chain(self.names.keys().copied());
        let found: BTreeSet<_> = answering.filter_map(|at| self.resolved.get(&at)).collect();
        self.others.iter().filter(|seed| !found.contains(seed)).collect()
    }

    /// The addresses at which this name answers, if there are several. One process with an IPv4 and
    /// an IPv6 address does not count.
    fn duplicates(&self, name: &NodeName) -> Vec<SocketAddr> {
        let named = self.names.iter().filter(|(_, found)| *found == name).map(|(at, _)| *at);
        let (v4, v6): (Vec<_>, Vec<_>) = named.partition(SocketAddr::is_ipv4);
        [v4, v6].into_iter().find(|addresses| addresses.len() > 1).unwrap_or_default()
    }
}

#[derive(Debug, Default)]
struct PeerAddresses {
    members: BTreeMap<NodeName, String>,
    seeds: BTreeMap<NodeName, String>,
}

impl PeerAddresses {
    /// Takes the addresses of the members. Voters that are no longer members keep their last one.
    fn handle_view(&mut self, view: &View, voters: &BTreeMap<RaftId, RaftNode>) {
        let voters: BTreeSet<&str> =
            voters.values().map(|raft_node| raft_node.name.0.as_str()).collect();
        self.members.retain(|name, _| voters.contains(name.as_str()));
        for member in view.members.iter().filter(|member| !member.address.is_empty()) {
            if let Ok(name) = member.name.0.parse() {
                self.members.insert(name, member.address.to_string());
            }
        }
    }

    /// The nodes to connect with: all members; and all seeds while no member is known or no peer is
    /// connected. A seed that is connected stays connected, because it may be about to join.
    fn peers(&self, connected: &[NodeName]) -> Vec<PeerAddress> {
        let needs_seeds = connected.is_empty() || self.members.is_empty();
        let mut known = self.members.clone();
        for (name, address) in &self.seeds {
            if needs_seeds {
                known.insert(name.clone(), address.clone());
            } else if connected.contains(name) {
                known.entry(name.clone()).or_insert_with(|| address.clone());
            }
        }
        known.into_iter().map(|(name, address)| PeerAddress { name, address }).collect()
    }
}

/// Resolves the seeds and asks the nodes there for their names, at intervals while that is needed.
async fn search(
    endpoint: Endpoint,
    own_name: NodeName,
    seeds: Vec<Address>,
    needs_seeds: Arc<AtomicBool>,
    found: mpsc::Sender<DiscoveryResult>,
) -> Result<(), SendError<DiscoveryResult>> {
    let mut ticks = tokio::time::interval(SEARCH_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if !needs_seeds.load(Ordering::Relaxed) {
            continue;
        }
        let mut resolved = BTreeMap::new();
        for seed in &seeds {
            resolved.extend(resolve(seed).await.into_iter().map(|address| (address, seed.clone())));
        }
        let mut addresses = resolved.keys().map(|address| (*address, None)).collect();
        found.send(DiscoveryResult::Addresses(resolved)).await?;
        // Names are needed for the count only if one seed leads to several nodes.
        let listed = largest_family(&addresses);
        if listed <= seeds.len() {
            found.send(DiscoveryResult::Count(listed)).await?;
        }
        let mut asked = JoinSet::new();
        for address in addresses.keys().copied() {
            let endpoint = endpoint.clone();
            asked.spawn(async move { (address, endpoint.identify(address).await) });
        }
        while let Some(answer) = asked.join_next().await {
            match answer {
                Ok((address, Ok(name))) => {
                    addresses.insert(address, Some(name.clone()));
                    found.send(DiscoveryResult::Node { name, address }).await?;
                }
                Ok((address, Err(error))) => {
                    tracing::debug!("seed {address}: {error}");
                    found.send(DiscoveryResult::NoNode(address)).await?;
                }
                // It panicked. The next search asks again.
                Err(_) => {}
            }
        }
        if listed > seeds.len() {
            let is_listed = addresses.values().flatten().any(|name| *name == own_name);
            let count = largest_family(&addresses) + usize::from(!is_listed);
            found.send(DiscoveryResult::Count(count)).await?;
        }
    }
}

/// Counts the nodes behind these addresses, some of which are known by name. DNS may list a node
/// under an IPv4 and an IPv6 address, so only the address family with more nodes counts.
fn largest_family(addresses: &BTreeMap<SocketAddr, Option<NodeName>>) -> usize {
    let count = |is_v4: bool| {
        let of_family = addresses.iter().filter(|(address, _)| address.is_ipv4() == is_v4);
        let (known, unknown): (Vec<_>, Vec<_>) =
            of_family.map(|(_, name)| name).partition(|name| name.is_some());
        known.into_iter().collect::<BTreeSet<_>>().len() + unknown.len()
    };
    count(true).max(count(false))
}

async fn resolve(seed: &Address) -> Vec<SocketAddr> {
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

#[cfg(test)]
mod tests {
    use protocol::{Copies, Member, MemberName};

    use super::*;

    fn view(names: &[&str]) -> View {
        let member = |name: &&str| Member {
            address: format!("{name}:1").into(),
            ..Member::without_process(MemberName::from(*name))
        };
        View { members: names.iter().map(member).collect(), ..View::fixed([], Copies::All) }
    }

    fn addresses(members: &[&str], seeds: &[&str]) -> PeerAddresses {
        let mut addresses = PeerAddresses::default();
        addresses.handle_view(&view(members), &BTreeMap::new());
        for seed in seeds {
            addresses.seeds.insert(seed.parse().unwrap(), "127.0.0.1:7".to_owned());
        }
        addresses
    }

    fn peers(addresses: &PeerAddresses, connected: &[&str]) -> Vec<String> {
        let connected: Vec<NodeName> = connected.iter().map(|name| name.parse().unwrap()).collect();
        let peers = addresses.peers(&connected).into_iter();
        peers.map(|peer| format!("{} {}", peer.name, peer.address)).collect()
    }

    #[test]
    fn seeds_are_used_while_no_member_is_known_or_connected() {
        let addresses = addresses(&["a", "b"], &["b", "c"]);
        assert_eq!(peers(&addresses, &["a"]), ["a a:1", "b b:1"]);
        assert_eq!(peers(&addresses, &[]), ["a a:1", "b 127.0.0.1:7", "c 127.0.0.1:7"]);
        assert_eq!(peers(&addresses, &["c"]), ["a a:1", "b b:1", "c 127.0.0.1:7"], "it is kept");
        let lost = self::addresses(&[], &["c"]);
        assert_eq!(peers(&lost, &["c"]), ["c 127.0.0.1:7"]);
    }

    #[test]
    fn a_seed_is_silent_until_a_process_at_its_address_answers() {
        let seed = |text: &str| text.parse::<Address>().unwrap();
        let resolved = [("10.0.0.2:7", "n2:7"), ("10.0.0.3:7", "n3:7"), ("10.0.0.4:7", "n3:7")];
        let resolved = resolved.map(|(address, text)| (address.parse().unwrap(), seed(text)));
        let mut seeds = Seeds {
            others: vec![seed("n2:7"), seed("n3:7")],
            resolved: resolved.into(),
            names: BTreeMap::new(),
        };
        let silent = |seeds: &Seeds, connected: &[&str]| {
            let silent = seeds.silent(connected.iter().map(|at| at.parse().unwrap()));
            silent.into_iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(silent(&seeds, &["10.0.0.9:7"]), ["n2:7", "n3:7"]);
        assert_eq!(silent(&seeds, &["[::ffff:10.0.0.2]:7"]), ["n3:7"]);
        assert_eq!(silent(&seeds, &["10.0.0.4:7"]), ["n2:7"]);
        assert!(silent(&seeds, &["10.0.0.2:7", "10.0.0.3:7"]).is_empty());
        seeds.names.insert("10.0.0.3:7".parse().unwrap(), "n3".parse().unwrap());
        assert_eq!(silent(&seeds, &[]), ["n2:7"]);
    }

    #[test]
    fn a_node_with_several_addresses_is_counted_once() {
        let count = |addresses: &[(&str, Option<&str>)]| {
            let parse = |(address, name): &(&str, Option<&str>)| {
                (address.parse().unwrap(), name.map(|name| name.parse().unwrap()))
            };
            largest_family(&addresses.iter().map(parse).collect())
        };
        assert_eq!(count(&[]), 0);
        assert_eq!(count(&[("10.0.0.1:7", None), ("10.0.0.2:7", None), ("[fd::1]:7", None)]), 2);
        let both = [("10.0.0.1:7", Some("a")), ("10.0.0.2:7", Some("a")), ("10.0.0.3:7", None)];
        assert_eq!(count(&both), 2);
    }

    #[test]
    fn a_voter_that_is_no_longer_a_member_keeps_its_address() {
        let mut addresses = addresses(&["a", "b"], &[]);
        let raft_node = RaftNode { name: "b".into(), zone: "".into() };
        addresses.handle_view(&view(&["a"]), &BTreeMap::from([(RaftId(1), raft_node)]));
        assert_eq!(peers(&addresses, &["a"]), ["a a:1", "b b:1"]);
        addresses.handle_view(&view(&["a"]), &BTreeMap::new());
        assert_eq!(peers(&addresses, &["a"]), ["a a:1"]);
    }
}
