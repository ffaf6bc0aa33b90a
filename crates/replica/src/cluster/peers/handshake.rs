//! The handshake that decides whether two processes can communicate.
//!
//! A process announces a number in its handshake. If the configuration fixes the members, the
//! number is its incarnation. Otherwise it is a random start number, and the view maps it to an
//! incarnation once the process has joined.

use protocol::Copies;
use protocol::wire::{Hello, WIRE_VERSION, WIRE_VERSION_MIN, WireError, range, versions};
use session::Incarnation;
use sha2::{Digest as _, Sha256};
use transport::{ClusterName, NodeName};

use super::{PeerDirectory, member_name};
use crate::limits::SHARDS;

impl PeerDirectory {
    /// Checks the handshake of a peer, and returns it.
    pub(crate) fn accept(&self, peer: &NodeName, hello: &[u8]) -> Result<Hello, Mismatch> {
        let theirs = Hello::decode(hello).map_err(Mismatch::Wire)?;
        let ours = &self.hello;
        let min = theirs.version_min;
        let max = theirs.version;
        // Rule version-overlap (W2).
        if theirs.common_version().is_none() {
            return Err(Mismatch::NoCommonVersion { min, max });
        }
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
        let cluster = self.cluster.lock();
        if !self.is_fixed {
            let is_replaced = cluster.is_replaced(&member_name(peer), incarnation);
            return if is_replaced { Err(Mismatch::Superseded) } else { Ok(theirs) };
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
        Ok(theirs)
    }
}

/// Why this process refuses the handshake of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("its handshake cannot be decoded: {0}")]
    Wire(WireError),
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
    Some(format!("another process uses this node's name ({why}), so one of the two must stop"))
}

pub(super) fn hello(incarnation: Incarnation, copies: Copies, view_hash: u64) -> Hello {
    let version = WIRE_VERSION;
    let version_min = WIRE_VERSION_MIN;
    Hello { version, version_min, incarnation, shards: SHARDS, copies, view_hash }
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
    use protocol::View;

    use super::*;
    use crate::cluster::peers::tests::{THREE, fixed, joining, name};

    #[test]
    fn only_nodes_with_the_same_configuration_connect() {
        let (a, b) = (fixed("a", 4096, &THREE), name("b"));
        let accept = |hello: &Hello| a.accept(&b, &hello.encode()).map(|it| it.incarnation);
        let right = || fixed("b", 8193, &THREE).hello;
        assert_eq!(accept(&right()), Ok(Incarnation(8193)));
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
                .map(|it| it.incarnation)
        };
        let ours = WIRE_VERSION;
        assert_eq!(accept(ours, ours + 1), Ok(Incarnation(8193)), "the next release");
        assert_eq!(accept(ours - 1, ours - 1), Ok(Incarnation(8193)), "the previous release");
        for (min, max) in [(ours + 1, ours + 2), (WIRE_VERSION_MIN - 2, WIRE_VERSION_MIN - 1)] {
            let refused = accept(min, max).unwrap_err().to_string();
            let theirs = format!("it speaks wire version {min} to {max}, this node");
            assert!(refused.starts_with(&theirs), "{refused}");
        }
    }

    #[test]
    fn an_earlier_start_of_a_known_name_is_refused() {
        let a = fixed("a", 4096, &THREE);
        a.cluster().view.started(&"b".into(), Incarnation(8193));
        let accept = |incarnation| {
            a.accept(&name("b"), &fixed("b", incarnation, &THREE).hello.encode())
                .map(|it| it.incarnation)
        };
        assert_eq!(accept(4097), Err(Mismatch::Superseded));
        assert_eq!(accept(8193), Ok(Incarnation(8193)));
        assert_eq!(accept(12289), Ok(Incarnation(12289)));
    }

    /// A replaced process may still run, after a pause or behind a partition.
    #[test]
    fn a_replaced_process_is_refused_as_long_as_the_other_is_a_member() {
        let directory = joining("a", 77);
        let accept = |start| {
            directory
                .accept(&name("b"), &joining("b", start).hello.encode())
                .map(|it| it.incarnation)
        };
        let adopt = |members: &[(&str, u64)]| {
            let mut view = View::fixed(members.iter().map(|(name, _)| (*name).into()), Copies::All);
            for (member, (_, start)) in view.members.iter_mut().zip(members) {
                member.start = *start;
            }
            directory.cluster().adopt(&view);
        };
        adopt(&[("a", 77), ("b", 1)]);
        assert_eq!(accept(1), Ok(Incarnation(1)));
        assert_eq!(accept(2), Ok(Incarnation(2)), "it may be about to join");
        adopt(&[("a", 77), ("b", 2)]);
        assert_eq!((accept(1), accept(2)), (Err(Mismatch::Superseded), Ok(Incarnation(2))));
        assert_eq!(accept(3), Ok(Incarnation(3)));
        adopt(&[("a", 77)]);
        assert_eq!(accept(1), Ok(Incarnation(1)), "its name is free again");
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
            was_refused: name_in_use,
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
