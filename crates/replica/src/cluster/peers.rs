//! The peers of this process by name and by incarnation.

mod handshake;
mod state;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use protocol::wire::Hello;
use protocol::{Copies, MemberName, Message, View};
use session::Incarnation;
use transport::{ClusterName, NodeName};

use self::handshake::hello;
pub(crate) use self::handshake::{Mismatch, hash_of, name_in_use};
pub(crate) use self::state::{ClusterState, ConnectedProcess};
use crate::read_mostly::ReadMostly;

/// Finds peers by name and by incarnation.
#[derive(Debug)]
pub(crate) struct PeerDirectory {
    hello: Hello,
    own: NodeName,
    is_fixed: bool,
    cluster: Mutex<ClusterState>,
    names: ReadMostly<Names>,
}

#[derive(Debug, Default)]
struct Names {
    by_incarnation: BTreeMap<Incarnation, Arc<Peer>>,
    by_name: BTreeMap<NodeName, Arc<Peer>>,
}

/// A member that is or was connected, and the traffic with it since the last tick.
#[derive(Debug)]
struct Peer {
    name: NodeName,
    incarnation: Incarnation,
    /// It was sent a message that requires an answer.
    asked: AtomicBool,
    received: AtomicBool,
    received_envelope: AtomicBool,
}

/// The traffic with a member since the last tick.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) peer: MemberName,
    /// It was sent a message that requires an answer.
    pub(crate) asked: bool,
    pub(crate) received: bool,
    /// It has sent a message for a shard, so it still takes this process for a member.
    pub(crate) received_envelope: bool,
}

impl PeerDirectory {
    /// For a cluster whose members the configuration fixes.
    pub(crate) fn fixed(
        own: &NodeName,
        incarnation: Incarnation,
        cluster: &ClusterName,
        members: &[NodeName],
        copies: Copies,
    ) -> Self {
        let mut view = View::fixed(members.iter().map(member_name), copies);
        view.started(&member_name(own), incarnation);
        let view_hash = hash_of(cluster, members, "view");
        Self::new(own, hello(incarnation, copies, view_hash), view, true)
    }

    /// For a process with the start number `start` that has yet to join its cluster.
    pub(crate) fn joining(own: &NodeName, start: u64, cluster: &ClusterName) -> Self {
        let view_hash = hash_of(cluster, &[], "agreed");
        let incarnation = Incarnation(start);
        let copies = Copies::All;
        let view = View { epoch: 0, layouts: Vec::new(), ..View::fixed([], copies) };
        Self::new(own, hello(incarnation, copies, view_hash), view, false)
    }

    fn new(own: &NodeName, hello: Hello, view: View, is_fixed: bool) -> Self {
        let cluster = Mutex::new(ClusterState::new(view));
        Self { hello, own: own.clone(), is_fixed, cluster, names: ReadMostly::default() }
    }

    /// The other members that are or were connected.
    #[cfg(feature = "keyspace")]
    pub(crate) fn members(&self) -> Vec<NodeName> {
        self.names.read().by_name.keys().cloned().collect()
    }

    /// The name for a message to the member `incarnation`. Records that the message is sent.
    pub(crate) fn route(&self, incarnation: Incarnation, message: &Message) -> Option<NodeName> {
        let names = self.names.read();
        let peer = names.by_incarnation.get(&incarnation)?;
        if message.wants_answer() {
            mark(&peer.asked);
        }
        Some(peer.name.clone())
    }

    /// The incarnation of a peer that has just sent a frame, if the peer is a member.
    pub(crate) fn sender(&self, peer: &NodeName) -> Option<Incarnation> {
        let names = self.names.read();
        let peer = names.by_name.get(peer)?;
        mark(&peer.received);
        Some(peer.incarnation)
    }

    /// The same for a message to a shard.
    pub(crate) fn sender_of_envelope(&self, peer: &NodeName) -> Option<Incarnation> {
        let names = self.names.read();
        let peer = names.by_name.get(peer)?;
        mark(&peer.received_envelope);
        Some(peer.incarnation)
    }

    /// The members with traffic since the last call.
    pub(crate) fn take_traffic(&self) -> Vec<Traffic> {
        let names = self.names.read();
        let taken = names.by_incarnation.values().filter_map(|peer| {
            let asked = take(&peer.asked);
            let received_envelope = take(&peer.received_envelope);
            let received = take(&peer.received) || received_envelope;
            let peer = member_name(&peer.name);
            (asked || received).then_some(Traffic { peer, asked, received, received_envelope })
        });
        taken.collect()
    }

    pub(crate) fn own_name(&self) -> MemberName {
        member_name(&self.own)
    }

    /// The handshake of this process.
    pub(crate) const fn hello(&self) -> &Hello {
        &self.hello
    }

    /// True if the configuration fixes the members.
    pub(crate) const fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    pub(crate) fn cluster(&self) -> MutexGuard<'_, ClusterState> {
        self.cluster.lock()
    }

    /// The incarnation of this process in that view, if it is a member.
    pub(crate) fn own_incarnation(&self, view: &View) -> Option<Incarnation> {
        if self.is_fixed {
            return Some(self.hello.incarnation);
        }
        member_incarnation(view, &member_name(&self.own), self.hello.incarnation)
    }

    pub(crate) fn name_of(&self, incarnation: Incarnation) -> Option<NodeName> {
        self.names.read().by_incarnation.get(&incarnation).map(|peer| peer.name.clone())
    }

    /// The incarnation of the connected process of `peer`, if it is a member.
    pub(crate) fn incarnation_of(&self, peer: &NodeName) -> Option<Incarnation> {
        self.names.read().by_name.get(peer).map(|peer| peer.incarnation)
    }

    /// Sets the incarnation of a peer; `None` if it is not a member.
    pub(crate) fn set_incarnation(&self, name: &NodeName, incarnation: Option<Incarnation>) {
        let mut names = self.names.write();
        names.by_incarnation.retain(|_, known| known.name != *name);
        names.by_name.remove(name);
        if let Some(incarnation) = incarnation {
            let peer = Arc::new(Peer {
                name: name.clone(),
                incarnation,
                asked: AtomicBool::new(false),
                received: AtomicBool::new(false),
                received_envelope: AtomicBool::new(false),
            });
            names.by_incarnation.insert(incarnation, peer.clone());
            names.by_name.insert(name.clone(), peer);
        }
    }
}

/// The incarnation of the process with that start number, if it is a member.
pub(crate) fn member_incarnation(
    view: &View,
    name: &MemberName,
    Incarnation(start): Incarnation,
) -> Option<Incarnation> {
    let member = view.members.iter().find(|member| member.name == *name)?;
    member.incarnation.filter(|_| member.start == start)
}

/// Skips the write if the mark is already set: all shards share its cache line.
fn mark(mark: &AtomicBool) {
    if !mark.load(Ordering::Relaxed) {
        mark.store(true, Ordering::Relaxed);
    }
}

fn take(mark: &AtomicBool) -> bool {
    mark.load(Ordering::Relaxed) && mark.swap(false, Ordering::Relaxed)
}

pub(crate) fn member_name(name: &NodeName) -> MemberName {
    name.as_str().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    pub(super) fn fixed(own: &str, incarnation: u64, members: &[&str]) -> PeerDirectory {
        let members: Vec<_> = members.iter().copied().map(name).collect();
        let cluster = "shop".parse().unwrap();
        PeerDirectory::fixed(&name(own), Incarnation(incarnation), &cluster, &members, Copies::All)
    }

    pub(super) fn joining(own: &str, start: u64) -> PeerDirectory {
        PeerDirectory::joining(&name(own), start, &"shop".parse().unwrap())
    }

    pub(super) const THREE: [&str; 3] = ["a", "b", "c"];

    /// With agreed members, a process is identified by its random start number.
    #[test]
    fn the_view_tells_which_process_is_a_member() {
        let directory = joining("a", 77);
        let peer = name("b");
        let other = joining("b", 78);
        assert_eq!(
            directory.accept(&peer, &other.hello.encode()).map(|it| it.incarnation),
            Ok(Incarnation(78))
        );
        let fixed = fixed("b", 8193, &THREE);
        assert_eq!(
            directory.accept(&peer, &fixed.hello.encode()).map(|it| it.incarnation),
            Err(Mismatch::Members)
        );
        let mut view = View::fixed(["a".into(), "b".into()], Copies::All);
        (view.members[0].incarnation, view.members[0].start) = (Some(Incarnation(3)), 77);
        (view.members[1].incarnation, view.members[1].start) = (Some(Incarnation(4)), 79);
        assert_eq!(directory.own_incarnation(&view), Some(Incarnation(3)));
        let member = |start| member_incarnation(&view, &"b".into(), Incarnation(start));
        assert_eq!(member(78), None, "the member is another process with the same name");
        assert_eq!(member(79), Some(Incarnation(4)));
        let found = || (directory.name_of(Incarnation(4)), directory.incarnation_of(&peer));
        directory.set_incarnation(&peer, Some(Incarnation(4)));
        assert_eq!(found(), (Some(peer.clone()), Some(Incarnation(4))));
        directory.set_incarnation(&peer, None);
        assert_eq!(found(), (None, None));
    }

    /// Tests rule suspect-silent-peers (D1): which messages require an answer, and which frames
    /// prove that a distant peer is alive.
    #[test]
    fn traffic_is_reported_once() {
        let directory = joining("a", 77);
        let peers = ["b", "c", "d"].map(name);
        for (peer, incarnation) in peers.iter().zip(4..) {
            directory.set_incarnation(peer, Some(Incarnation(incarnation)));
        }
        assert_eq!(directory.take_traffic(), []);
        directory.route(Incarnation(4), &Message::Need { request: 1, wants: Vec::new() });
        directory.route(Incarnation(6), &Message::Pull);
        assert_eq!([(); 2].map(|()| directory.sender(&peers[1])), [Some(Incarnation(5)); 2]);
        let traffic = |peer: &NodeName, asked| Traffic {
            peer: member_name(peer),
            asked,
            received: !asked,
            received_envelope: false,
        };
        assert_eq!(directory.take_traffic(), [traffic(&peers[0], true), traffic(&peers[1], false)]);
        assert_eq!(directory.take_traffic(), []);
    }
}
