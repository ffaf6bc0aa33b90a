//! The peers of this process: the current view, the connections, and the handshake that decides
//! whether two processes can communicate.
//!
//! A process announces a number in its handshake. If the configuration fixes the members, the
//! number is its incarnation. Otherwise it is a random start number, and the view maps it to an
//! incarnation once the process has joined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use parking_lot::{Mutex, MutexGuard};
use protocol::limits::NEIGHBOURS_PER_SIDE;
use protocol::wire::{Hello, WIRE_VERSION, WIRE_VERSION_MIN, WireError, range, versions};
use protocol::{Copies, Liveness, MemberName, Message, View, neighbours};
use session::{Incarnation, Time};
use sha2::{Digest as _, Sha256};
use transport::{ClusterName, NodeName};

use crate::limits::SHARDS;
use crate::read_mostly::ReadMostly;

/// The view, with the connections and liveness of its members. Its lock is held while the shards
/// are informed of a change, so that all shards see changes in the same order. Never lock it while
/// holding a shard.
#[derive(Debug)]
pub(crate) struct ClusterState {
    pub(crate) view: View,
    pub(crate) liveness: Liveness,
    pub(crate) connections: BTreeMap<MemberName, Connection>,
    /// The previous process of each member, by its start number. It may still run: a new view does
    /// not stop old processes.
    replaced: BTreeMap<MemberName, Incarnation>,
}

impl ClusterState {
    /// Adopts a newer view.
    pub(crate) fn adopt(&mut self, view: &View) {
        let starts = |view: &View| -> BTreeMap<MemberName, u64> {
            view.members.iter().map(|member| (member.name.clone(), member.start)).collect()
        };
        let (before, after) = (starts(&self.view), starts(view));
        for (name, start) in before {
            if after.get(&name).is_some_and(|now| *now != start) {
                self.replaced.insert(name, Incarnation(start));
            }
        }
        // Another generation may list an earlier process than this one did.
        let is_continued = view.generation == self.view.generation;
        self.replaced.retain(|name, _| is_continued && after.contains_key(name));
        self.view = view.clone();
    }

    /// True if another process of that name has replaced the one with this start number.
    pub(crate) fn is_replaced(&self, name: &MemberName, start: Incarnation) -> bool {
        self.replaced.get(name) == Some(&start)
    }

    /// Makes this process the member `incarnation`. Restarts the liveness checks of all peers.
    pub(crate) fn start_as(&mut self, incarnation: Incarnation, now: Time) {
        self.liveness = Liveness::new(incarnation);
        self.liveness.begin_clock_check(self.view.members.len(), now);
        self.connections.values_mut().for_each(|connection| connection.incarnation = None);
    }
}

/// A connected process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The number from its handshake.
    pub(crate) announced: Incarnation,
    /// `None` while it is not a member.
    pub(crate) incarnation: Option<Incarnation>,
}

/// Finds peers by name and by incarnation.
#[derive(Debug)]
pub(crate) struct PeerDirectory {
    hello: Hello,
    own: NodeName,
    is_fixed: bool,
    cluster: Mutex<ClusterState>,
    names: ReadMostly<Names>,
    /// A copy of [`View::protocol`] that needs no lock.
    protocol: AtomicU8,
}

#[derive(Debug, Default)]
struct Names {
    by_incarnation: BTreeMap<Incarnation, Arc<Peer>>,
    by_name: BTreeMap<NodeName, Arc<Peer>>,
    /// The latest wire version that each connected peer and this process support.
    versions: BTreeMap<NodeName, u8>,
}

/// A member that is or was connected, and the traffic with it since the last tick.
#[derive(Debug)]
struct Peer {
    name: NodeName,
    incarnation: Incarnation,
    /// It was sent a message that requires an answer.
    asked: AtomicBool,
    received: AtomicBool,
}

/// The traffic with a member since the last tick.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) peer: MemberName,
    /// It was sent a message that requires an answer.
    pub(crate) asked: bool,
    pub(crate) received: bool,
}

/// The accepted handshake of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerHello {
    pub(crate) incarnation: Incarnation,
    /// The latest wire version that both processes support.
    pub(crate) version: u8,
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
        // Until its handshake, a member may be a process of the previous release.
        for other in members.iter().filter(|member| *member != own) {
            view.note_version(&member_name(other), WIRE_VERSION_MIN);
        }
        let view_hash = hash_of(cluster, members, "view");
        Self::new(own, hello(incarnation, copies, view_hash), view, true)
    }

    /// For a process with the start number `start` that has yet to join its cluster.
    pub(crate) fn joining(own: &NodeName, start: u64, cluster: &ClusterName) -> Self {
        let view_hash = hash_of(cluster, &[], "agreed");
        let (incarnation, copies) = (Incarnation(start), Copies::All);
        let view = View { epoch: 0, layouts: Vec::new(), ..View::fixed([], copies) };
        Self::new(own, hello(incarnation, copies, view_hash), view, false)
    }

    fn new(own: &NodeName, hello: Hello, view: View, is_fixed: bool) -> Self {
        let mut liveness = Liveness::new(hello.incarnation);
        let near = neighbours(&view, &member_name(own), NEIGHBOURS_PER_SIDE);
        liveness.handle_neighbours(near, Time(0));
        let protocol = AtomicU8::new(if is_fixed { view.protocol } else { WIRE_VERSION_MIN });
        let (connections, replaced) = Default::default();
        let cluster = Mutex::new(ClusterState { view, liveness, connections, replaced });
        Self { hello, own: own.clone(), is_fixed, cluster, names: ReadMostly::default(), protocol }
    }

    /// Sets the wire version of the cluster.
    // Rule version-overlap (W2).
    pub(crate) fn set_protocol(&self, protocol: u8) {
        self.protocol.store(protocol, Ordering::Relaxed);
    }

    /// The wire version that every member is known to support.
    pub(crate) fn protocol(&self) -> u8 {
        self.protocol.load(Ordering::Relaxed)
    }

    /// The wire version for messages to `peer`.
    // Rule version-overlap (W2).
    pub(crate) fn version_for(&self, peer: &NodeName) -> u8 {
        self.limited(self.names.read().versions.get(peer))
    }

    /// The latest wire version that `peer` and this process support, whatever the cluster uses.
    pub(crate) fn common_version(&self, peer: &NodeName) -> u8 {
        self.names.read().versions.get(peer).copied().unwrap_or(WIRE_VERSION_MIN)
    }

    fn limited(&self, common: Option<&u8>) -> u8 {
        let common = common.copied().unwrap_or(WIRE_VERSION_MIN);
        // Fixed members do not agree on a version: a peer may know more of them than this process,
        // and already hold data that needs the newer one.
        if self.is_fixed {
            return common;
        }
        common.min(self.protocol.load(Ordering::Relaxed)).max(WIRE_VERSION_MIN)
    }

    /// The name and wire version for a message to the member `incarnation`. Records that the
    /// message is sent.
    pub(crate) fn route(
        &self,
        incarnation: Incarnation,
        message: &Message,
    ) -> Option<(NodeName, u8)> {
        let names = self.names.read();
        let peer = names.by_incarnation.get(&incarnation)?;
        if message.wants_answer() {
            mark(&peer.asked);
        }
        Some((peer.name.clone(), self.limited(names.versions.get(&peer.name))))
    }

    /// The incarnation of a peer that has just sent a frame, if the peer is a member.
    pub(crate) fn sender(&self, peer: &NodeName) -> Option<Incarnation> {
        let names = self.names.read();
        let peer = names.by_name.get(peer)?;
        mark(&peer.received);
        Some(peer.incarnation)
    }

    /// The members with traffic since the last call.
    pub(crate) fn take_traffic(&self) -> Vec<Traffic> {
        let names = self.names.read();
        let taken = names.by_incarnation.values().filter_map(|peer| {
            let (asked, received) = (take(&peer.asked), take(&peer.received));
            let peer = member_name(&peer.name);
            (asked || received).then_some(Traffic { peer, asked, received })
        });
        taken.collect()
    }

    /// Sets the latest common wire version with a peer; `None` when it disconnects.
    pub(crate) fn note_version(&self, peer: &NodeName, version: Option<u8>) {
        let mut names = self.names.write();
        match version {
            Some(version) => names.versions.insert(peer.clone(), version),
            None => names.versions.remove(peer),
        };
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
            let (asked, received) = Default::default();
            let peer = Arc::new(Peer { name: name.clone(), incarnation, asked, received });
            names.by_incarnation.insert(incarnation, peer.clone());
            names.by_name.insert(name.clone(), peer);
        }
    }

    /// Checks the handshake of a peer.
    pub(crate) fn accept(&self, peer: &NodeName, hello: &[u8]) -> Result<PeerHello, Mismatch> {
        let theirs = Hello::decode(hello).map_err(|error| {
            let WireError::Version(version) = error else { return Mismatch::Wire(error) };
            Mismatch::HandshakeVersion(version)
        })?;
        let ours = &self.hello;
        let (min, max) = (theirs.version_min, theirs.version);
        let version = theirs.common_version().ok_or(Mismatch::NoCommonVersion { min, max })?;
        if theirs.view_hash != ours.view_hash {
            return Err(Mismatch::Members);
        }
        if theirs.shards != ours.shards {
            return Err(Mismatch::Shards { theirs: theirs.shards });
        }
        let incarnation = theirs.incarnation;
        if theirs != (Hello { incarnation, version: max, version_min: min, ..ours.clone() }) {
            return Err(Mismatch::Copies);
        }
        let announced = PeerHello { incarnation, version };
        let cluster = self.cluster.lock();
        if !self.is_fixed {
            let is_replaced = cluster.is_replaced(&member_name(peer), incarnation);
            return if is_replaced { Err(Mismatch::Superseded) } else { Ok(announced) };
        }
        let member = cluster.view.members.iter().position(|m| m.name == member_name(peer));
        let index = usize::try_from(incarnation.0 % Incarnation::MEMBERS_MAX).ok();
        if member != index {
            return Err(Mismatch::Incarnation);
        }
        let known = member.and_then(|at| cluster.view.members[at].incarnation);
        if known.is_some_and(|known| known > incarnation) {
            return Err(Mismatch::Superseded);
        }
        Ok(announced)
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

/// Why this process refuses the handshake of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("its handshake cannot be decoded: {0}")]
    Wire(WireError),
    #[error("it speaks wire version {0}, this node {ours}: upgrade it", ours = versions())]
    HandshakeVersion(u8),
    #[error(
        "it speaks wire version {}, this node {}: upgrade the older node, through releases that \
         share a wire version",
        range(*.min, *.max),
        versions()
    )]
    NoCommonVersion { min: u8, max: u8 },
    /// It has other members, or belongs to another cluster.
    #[error(
        "its cluster.members differs from this node's: give all nodes the same list, or give all \
         nodes seeds"
    )]
    Members,
    #[error("it has {theirs} shards, this node {SHARDS}: run the same release")]
    Shards { theirs: u16 },
    #[error("its [replication] has a different number of copies: use the same on all nodes")]
    Copies,
    #[error("its incarnation belongs to another member")]
    Incarnation,
    #[error(
        "another process with the same name has replaced it: stop one of the two, then start the \
         other again"
    )]
    Superseded,
}

/// Returns a message if most known nodes refuse this process because another one runs under its
/// name. It then must not serve. One refusal among several nodes does not count: otherwise any node
/// with a certificate could take another one out of service.
pub(crate) fn name_in_use(peers: &[transport::PeerStatus]) -> Option<String> {
    let refused_by: Vec<_> = peers.iter().filter(|peer| peer.name_in_use).collect();
    if refused_by.len() * 2 <= peers.len() {
        return None;
    }
    let why = refused_by.first()?.last_error.as_deref().unwrap_or_default();
    Some(format!(
        "another process uses this node's certificate ({why}): stop one of the two, or issue it \
         its own certificate with `replica-node cert node`"
    ))
}

fn hello(incarnation: Incarnation, copies: Copies, view_hash: u64) -> Hello {
    let (version, version_min) = (WIRE_VERSION, WIRE_VERSION_MIN);
    Hello { version, version_min, incarnation, shards: SHARDS, copies, view_hash }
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

/// A 64-bit hash for one `purpose`, equal on all nodes with this cluster name and these members.
pub(crate) fn hash_of(cluster: &ClusterName, members: &[NodeName], purpose: &str) -> u64 {
    let mut hash = Sha256::new();
    let names = members.iter().map(NodeName::as_str);
    for word in [purpose, cluster.as_str()].into_iter().chain(names) {
        hash.update((word.len() as u64).to_be_bytes());
        hash.update(word);
    }
    hash.finalize().iter().take(8).fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    fn fixed(own: &str, incarnation: u64, members: &[&str]) -> PeerDirectory {
        let members: Vec<_> = members.iter().copied().map(name).collect();
        let cluster = "shop".parse().unwrap();
        PeerDirectory::fixed(&name(own), Incarnation(incarnation), &cluster, &members, Copies::All)
    }

    fn joining(own: &str, start: u64) -> PeerDirectory {
        PeerDirectory::joining(&name(own), start, &"shop".parse().unwrap())
    }

    fn announced(incarnation: u64) -> PeerHello {
        PeerHello { incarnation: Incarnation(incarnation), version: WIRE_VERSION }
    }

    const THREE: [&str; 3] = ["a", "b", "c"];

    #[test]
    fn only_nodes_with_the_same_configuration_connect() {
        let (a, b) = (fixed("a", 4096, &THREE), name("b"));
        let accept = |hello: &Hello| a.accept(&b, &hello.encode());
        let right = || fixed("b", 8193, &THREE).hello;
        assert_eq!(accept(&right()), Ok(announced(8193)));
        let two = Copies::Count(std::num::NonZeroU16::new(2).unwrap());
        for (wrong, mismatch) in [
            (fixed("b", 8193, &["a", "b"]).hello, Mismatch::Members),
            (Hello { shards: 8, ..right() }, Mismatch::Shards { theirs: 8 }),
            (Hello { copies: two, ..right() }, Mismatch::Copies),
            (Hello { incarnation: Incarnation(8194), ..right() }, Mismatch::Incarnation),
        ] {
            assert_eq!(accept(&wrong), Err(mismatch));
        }
    }

    /// Tests rule version-overlap (W2): two processes use a common version. Without one, the
    /// message says which side to upgrade.
    #[test]
    fn processes_of_neighbouring_releases_talk_and_others_do_not() {
        let (a, b) = (fixed("a", 4096, &THREE), name("b"));
        let right = fixed("b", 8193, &THREE).hello;
        let accept = |version_min, version| {
            a.accept(&b, &Hello { version_min, version, ..right.clone() }.encode())
        };
        let (ours, min) = (WIRE_VERSION, WIRE_VERSION_MIN);
        assert_eq!(accept(ours, ours + 1), Ok(announced(8193)), "the next release");
        assert_eq!(accept(min, min), Ok(PeerHello { version: min, ..announced(8193) }));
        let refused = accept(ours + 1, ours + 2).unwrap_err().to_string();
        let theirs = format!("it speaks wire version {} to {}, this node", ours + 1, ours + 2);
        assert!(refused.starts_with(&theirs), "{refused}");
        let refused = accept(2, 2).unwrap_err().to_string();
        assert!(refused.starts_with("it speaks wire version 2, this node"), "{refused}");
    }

    /// Tests rule version-overlap (W2): members use the version of the view, but never one that the
    /// peer does not support.
    #[test]
    fn messages_use_the_version_of_the_view() {
        let peer = name("b");
        let directory = joining("a", 77);
        directory.set_incarnation(&peer, Some(Incarnation(3)));
        let route = || directory.route(Incarnation(3), &Message::Pull).map(|(_, version)| version);
        let (versions, min) = (|| (directory.version_for(&peer), route()), WIRE_VERSION_MIN);
        assert_eq!(versions(), (min, Some(min)));
        directory.note_version(&peer, Some(WIRE_VERSION_MIN + 2));
        assert_eq!(directory.version_for(&peer), WIRE_VERSION_MIN, "no view yet");
        directory.set_protocol(WIRE_VERSION_MIN + 1);
        assert_eq!(versions(), (min + 1, Some(min + 1)));
        directory.note_version(&peer, None);
        assert_eq!(directory.version_for(&peer), WIRE_VERSION_MIN, "peer version unknown");
    }

    /// Tests rule version-overlap (W2).
    #[test]
    fn fixed_members_have_the_new_version_once_all_are_known_to_support_it() {
        assert_eq!(fixed("a", 4096, &["a"]).protocol(), WIRE_VERSION, "a node alone");
        let directory = fixed("a", 4096, &THREE);
        assert_eq!(directory.protocol(), WIRE_VERSION_MIN);
        directory.note_version(&name("b"), Some(WIRE_VERSION));
        assert_eq!(directory.version_for(&name("b")), WIRE_VERSION);
        let view = &mut directory.cluster().view;
        for (member, version, protocol) in [
            ("b", WIRE_VERSION, WIRE_VERSION_MIN),
            ("c", WIRE_VERSION_MIN, WIRE_VERSION_MIN),
            ("c", WIRE_VERSION, WIRE_VERSION),
            ("b", WIRE_VERSION_MIN, WIRE_VERSION_MIN),
        ] {
            view.note_version(&member.into(), version);
            assert_eq!(view.protocol, protocol, "{member} supports {version}");
        }
    }

    #[test]
    fn an_earlier_start_of_a_known_name_is_refused() {
        let a = fixed("a", 4096, &THREE);
        a.cluster().view.started(&"b".into(), Incarnation(8193));
        let accept =
            |incarnation| a.accept(&name("b"), &fixed("b", incarnation, &THREE).hello.encode());
        assert_eq!(accept(4097), Err(Mismatch::Superseded));
        assert_eq!(accept(8193), Ok(announced(8193)));
        assert_eq!(accept(12289), Ok(announced(12289)));
    }

    /// With agreed members, a process is identified by its random start number.
    #[test]
    fn the_view_tells_which_process_is_a_member() {
        let directory = joining("a", 77);
        let peer = name("b");
        let other = joining("b", 78);
        assert_eq!(directory.accept(&peer, &other.hello.encode()), Ok(announced(78)));
        let fixed = fixed("b", 8193, &THREE);
        assert_eq!(directory.accept(&peer, &fixed.hello.encode()), Err(Mismatch::Members));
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

    /// A replaced process may still run, after a pause or behind a partition.
    #[test]
    fn a_replaced_process_is_refused_as_long_as_the_other_is_a_member() {
        let directory = joining("a", 77);
        let accept = |start| directory.accept(&name("b"), &joining("b", start).hello.encode());
        let adopt = |members: &[(&str, u64)]| {
            let mut view = View::fixed(members.iter().map(|(name, _)| (*name).into()), Copies::All);
            for (member, (_, start)) in view.members.iter_mut().zip(members) {
                member.start = *start;
            }
            directory.cluster().adopt(&view);
        };
        adopt(&[("a", 77), ("b", 1)]);
        assert_eq!(accept(1), Ok(announced(1)));
        assert_eq!(accept(2), Ok(announced(2)), "it may be about to join");
        adopt(&[("a", 77), ("b", 2)]);
        assert_eq!((accept(1), accept(2)), (Err(Mismatch::Superseded), Ok(announced(2))));
        assert_eq!(accept(3), Ok(announced(3)));
        adopt(&[("a", 77)]);
        assert_eq!(accept(1), Ok(announced(1)), "its name is free again");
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
        let traffic =
            |peer: &NodeName, asked| Traffic { peer: member_name(peer), asked, received: !asked };
        assert_eq!(directory.take_traffic(), [traffic(&peers[0], true), traffic(&peers[1], false)]);
        assert_eq!(directory.take_traffic(), []);
    }

    #[test]
    fn a_name_is_in_use_if_most_nodes_say_so() {
        let peer = |name: &str, name_in_use: bool| transport::PeerStatus {
            name: name.parse().unwrap(),
            address: None,
            remote: None,
            up: !name_in_use,
            last_error: name_in_use.then(|| format!("{name}: another process runs as n1")),
            name_in_use,
            rtt: None,
        };
        let warning = |refusing: usize, of: usize| {
            let peers: Vec<_> = (0..of).map(|at| peer(&format!("n{at}"), at < refusing)).collect();
            name_in_use(&peers)
        };
        for (refusing, of) in [(0, 0), (0, 1), (1, 2), (1, 3), (2, 4)] {
            assert_eq!(warning(refusing, of), None, "{refusing} of {of}");
        }
        for (refusing, of) in [(1, 1), (2, 2), (2, 3)] {
            let warning = warning(refusing, of).unwrap();
            assert!(warning.contains("n0: another process runs as n1"), "{warning}");
        }
    }
}
