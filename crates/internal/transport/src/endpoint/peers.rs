//! The known nodes: peers, which are configured and dialled, and strangers, which have connected by
//! themselves. Decides which nodes to accept and to forget. The [`LinkTask`] of each node manages
//! its links.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use quinn::Side;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::counters::Refusal;
use crate::endpoint::handshakes::network;
use crate::endpoint::{PeerAddress, Shared};
use crate::event::{Close, DownReason};
use crate::limits::OFFERS_MAX;
use crate::link::Link;
use crate::link::attempt::Offer;
use crate::link::pair::{LinkTarget, LinkTask, Peer};
use crate::name::NodeName;

/// The link tasks of all nodes, including those that are ending.
type LinkTasks = BTreeMap<NodeName, JoinHandle<()>>;

/// All peers and strangers. Lock the fields in this order.
#[derive(Debug)]
pub(crate) struct Peers {
    /// `None` once the endpoint is stopping.
    tasks: Mutex<Option<LinkTasks>>,
    /// Contains at most `strangers_max` strangers.
    known: RwLock<BTreeMap<NodeName, Arc<Peer>>>,
    strangers_max: usize,
}

impl Peers {
    pub(crate) fn new(strangers_max: usize) -> Self {
        let tasks = Mutex::new(Some(LinkTasks::new()));
        Self { tasks, known: RwLock::default(), strangers_max }
    }

    /// All peers and strangers, sorted by name.
    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.known.read().values().cloned().collect()
    }

    /// True if a known node was last seen at this address.
    pub(crate) fn has_node_at(&self, host: IpAddr) -> bool {
        let host = Some(network(host));
        self.known.read().values().any(|peer| peer.hosts.lock().contains(&host))
    }

    /// The current link with this node.
    pub(crate) fn link(&self, name: &NodeName) -> Option<Arc<Link>> {
        self.known.read().get(name)?.state.lock().link.clone()
    }

    pub(crate) fn address(&self, name: &NodeName) -> Option<String> {
        self.known.read().get(name)?.known_address()
    }

    /// Replaces the list of peers. A stranger in the list becomes a peer and keeps its link.
    pub(crate) fn set(&self, shared: &Arc<Shared>, peers: Vec<PeerAddress>) {
        let mut wanted: BTreeMap<NodeName, String> =
            peers.into_iter().map(|peer| (peer.name, peer.address)).collect();
        wanted.remove(&shared.name);
        let mut tasks = self.tasks.lock();
        let Some(tasks) = tasks.as_mut() else {
            return;
        };
        let mut known = self.known.write();
        known.retain(|name, peer| {
            let stays = wanted.contains_key(name) || peer.is_stranger();
            if !stays {
                peer.end(DownReason::Removed, None);
            }
            stays
        });
        for (name, address) in wanted {
            match known.get(&name) {
                Some(peer) => peer.target.send_modify(|target| target.address = Some(address)),
                None => {
                    let peer = start_link_task(shared, tasks, name.clone(), Some(address));
                    known.insert(name, peer);
                }
            }
        }
    }

    /// Checks whether connections of this node are accepted now.
    pub(crate) fn admits(&self, name: &NodeName) -> Result<(), Refusal> {
        let known = self.known.read();
        if known.contains_key(name) { Ok(()) } else { self.admits_stranger(&known) }
    }

    fn admits_stranger(&self, known: &BTreeMap<NodeName, Arc<Peer>>) -> Result<(), Refusal> {
        if self.strangers_max == 0 {
            return Err(Refusal::UnknownName);
        }
        let strangers = known.values().filter(|peer| peer.is_stranger()).count();
        if strangers < self.strangers_max { Ok(()) } else { Err(Refusal::TooManyStrangers) }
    }

    /// Passes a connection to its node's link task. Starts the task if the node is a new stranger.
    pub(crate) fn hand_over(&self, shared: &Arc<Shared>, name: &NodeName, offer: Offer) {
        // Hold the lock meanwhile, so that the stranger cannot be forgotten in between.
        if let Some(peer) = self.known.read().get(name) {
            return send_offer(shared, peer, offer);
        }
        let mut tasks = self.tasks.lock();
        let Some(tasks) = tasks.as_mut() else {
            return offer.refuse(Close::Stopped, "this node was stopped");
        };
        let mut known = self.known.write();
        if let Some(peer) = known.get(name) {
            return send_offer(shared, peer, offer);
        }
        if let Err(refusal) = self.admits_stranger(&known) {
            shared.refuse(refusal, format_args!("{name} at {}", offer.connection.remote_address()));
            return offer.refuse(Close::Refused, &shared.reason_text(refusal));
        }
        let peer = start_link_task(shared, tasks, name.clone(), None);
        // Send the offer before the task can see it missing: without an offer, the task of a
        // stranger ends.
        send_offer(shared, &peer, offer);
        known.insert(name.clone(), peer);
    }

    /// Forgets a stranger without a link or attempt. Returns false if it has become a peer or has
    /// connected again.
    pub(crate) fn forget(&self, stranger: &Arc<Peer>, offers: &mpsc::Receiver<Offer>) -> bool {
        let mut known = self.known.write();
        let is_unused = stranger.is_stranger() && offers.is_empty();
        if is_unused {
            known.retain(|_, peer| !Arc::ptr_eq(peer, stranger));
        }
        is_unused
    }

    /// Begins to end all links. Returns the tasks that are still running; `None` if this had
    /// already begun.
    pub(crate) fn stop(&self, flush_until: Option<Instant>) -> Option<Vec<JoinHandle<()>>> {
        let tasks = self.tasks.lock().take()?;
        for peer in self.known.read().values() {
            peer.end(DownReason::Stopped, flush_until);
        }
        Some(tasks.into_values().collect())
    }
}

fn send_offer(shared: &Shared, peer: &Peer, offer: Offer) {
    let from = offer.connection.remote_address();
    peer.record_host(Side::Server, from.ip());
    *peer.connected_from.lock() = Some(from);
    match peer.offers.try_send(offer) {
        Ok(()) => {}
        Err(TrySendError::Full(offer)) => {
            shared.refuse(Refusal::Busy, format_args!("{} at {from}", peer.name));
            offer.refuse(Close::Busy, "too many concurrent attempts");
        }
        // The link task of a known peer ends only with the endpoint.
        Err(TrySendError::Closed(offer)) => offer.refuse(Close::Stopped, "this node was stopped"),
    }
}

/// Starts a link task, once the previous task for the same node has ended.
fn start_link_task(
    shared: &Arc<Shared>,
    tasks: &mut LinkTasks,
    name: NodeName,
    address: Option<String>,
) -> Arc<Peer> {
    tasks.retain(|_, link_task| !link_task.is_finished());
    let before = tasks.remove(&name);
    let (offers, offered) = mpsc::channel(OFFERS_MAX);
    let peer = Arc::new(Peer {
        name: name.clone(),
        state: Mutex::default(),
        offers,
        target: watch::Sender::new(LinkTarget { address, end: None }),
        hosts: Mutex::default(),
        connected_from: Mutex::default(),
    });
    let link_task = LinkTask::new(shared.clone(), peer.clone());
    let task = shared.spawn(async move {
        if let Some(before) = before {
            let _ = before.await;
        }
        link_task.run(offered).await;
    });
    tasks.insert(name, task);
    peer
}
