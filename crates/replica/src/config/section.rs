//! The sections of a checked configuration. Only this module creates them, so all bounds and
//! combinations in them are valid.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use protocol::{Ack, Copies, UserLimit};
use serde::Deserialize;
use transport::{ClusterName, NodeName};

use super::memory::Memory;
use super::units::Address;

/// `[node]`: settings of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSection {
    /// Local address of the UDP socket.
    pub listen: SocketAddr,
    /// Address at which other nodes reach this node; without it, the node finds one when it starts.
    /// If the configuration fixes the members, it must equal this node's in `cluster.members`.
    pub advertise: Option<Address>,
    /// The node name; a certificate file must contain the same name. A node with a secret and
    /// without a name chooses a new one at each start.
    pub name: Option<NodeName>,
    /// Failure domain of this node, such as a rack or a data centre.
    pub zone: Option<String>,
    /// Folder for the next start. It keeps the revocation list of certificate files, which
    /// `persistence.dir` does otherwise. Each node needs its own.
    pub data_dir: Option<PathBuf>,
    /// How long a draining node continues to serve, so that balancers can react.
    pub drain_grace: Duration,
    /// How long a stopping node tries to hand over its sessions.
    pub drain_timeout: Duration,
    /// How often the certificate and token key files are checked for changes.
    pub reload_interval: Duration,
}

/// `[cluster]`: the cluster and its members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterSection {
    /// The cluster name. Certificates of other clusters are refused.
    pub name: ClusterName,
    /// Addresses of nodes with which to join or bootstrap a cluster. Empty if this node bootstraps
    /// one alone. Unused if the configuration fixes the members.
    pub seeds: Vec<Address>,
    /// Number of nodes that must be present to bootstrap a cluster; more than half of the nodes
    /// that start together. It is 1 if it is not set, and the seeds then decide.
    pub expect: usize,
    /// False if `expect` is the default. Even 1 changes when a node founds a cluster.
    pub(crate) is_expect_set: bool,
    /// Largest number of Raft voters: 1, 3 or 5.
    pub voters: usize,
    /// A voter that is unreachable for this time is replaced.
    pub voter_replace_after: Duration,
    /// How long a crashed member may take to return with its sessions.
    pub return_within: Duration,
    /// Behaviour of a node that does not reach a majority of the members.
    pub without_majority: WithoutMajority,
    /// Whether a node stops serving, and so leaves the load balancer, when its visitors' cookies
    /// prove that a larger side of a network partition serves them. A node with a Redis port or a
    /// store also stops serving while it has no quorum.
    pub withdraw_when_split: bool,
    /// Names and addresses of all members, including this node, if the configuration fixes them.
    /// Empty if they are agreed at run time.
    pub members: BTreeMap<NodeName, Address>,
}

impl ClusterSection {
    /// True if the configuration fixes the members.
    #[must_use]
    pub fn is_fixed(&self) -> bool {
        !self.members.is_empty()
    }
}

/// Behaviour of a node that does not reach a majority of the members, itself included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WithoutMajority {
    /// Accept writes, unless the node [stops serving](ClusterSection::withdraw_when_split). With
    /// the library alone, both halves of a network partition may accept writes.
    Serve,
    /// Refuse writes and report it on `/health`. Only one side of a network partition accepts
    /// writes.
    Refuse,
}

/// `[replication]`: number of copies, and acknowledgements per commit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicationSection {
    /// Number of members that hold each session; at most the number of members.
    pub copies: Copies,
    /// Which acknowledgements a commit waits for.
    pub ack: Ack,
    /// How long a commit waits for acknowledgements. It then reports those it has.
    pub ack_timeout: Duration,
    /// True if a commit that misses the level `ack` fails instead.
    pub ack_required: bool,
}

/// `[session]`: lifetimes, sizes and cookies.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionSection {
    /// A session ends when it was not used for this time; at most `absolute_timeout`.
    pub idle_timeout: Duration,
    /// The same for visitors who are not signed in.
    pub anonymous_idle_timeout: Duration,
    /// A session ends at this age, even if it is in use.
    pub absolute_timeout: Duration,
    /// False if `absolute_timeout` is the default. The sessions of `replica-stores` then have none.
    pub is_absolute_timeout_set: bool,
    /// How many sessions a user may have; `None` for no limit.
    pub max_per_user: Option<usize>,
    /// What happens when a user signs in again.
    pub at_max: AtMax,
    /// Size limits of a session.
    pub limits: session::SessionLimits,
    /// File with the token keys, see [`Config::token_keys`](super::Config::token_keys).
    pub token_keys: PathBuf,
    /// Attributes of the cookies.
    pub cookie: CookieSection,
}

impl SessionSection {
    pub(crate) fn user_limit(&self) -> Option<UserLimit> {
        let refuses = self.at_max == AtMax::Refuse;
        self.max_per_user.map(|sessions_max| UserLimit { sessions_max, refuses })
    }
}

/// What happens when a user with `max_per_user` sessions signs in again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AtMax {
    /// The oldest session ends.
    EndOldest,
    /// The sign-in fails.
    Refuse,
}

/// `session.cookie`: attributes of the cookies. They are always `HttpOnly`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CookieSection {
    /// Name of the session id cookie, with the prefix `__Host-` if it applies.
    pub name: String,
    /// Name of the token cookie, with the same prefix.
    pub token_name: String,
    /// Name of the cookie with the refresh token, with the same prefix.
    pub refresh_token_name: String,
    /// Name of the cookie that tells a load balancer which node has the session. It has no prefix.
    pub route_name: Option<String>,
    /// `Domain`; without it, only the host that set the cookie receives it.
    pub domain: Option<String>,
    /// `Path`.
    pub path: String,
    /// `Secure`.
    pub secure: bool,
    /// `SameSite`.
    pub same_site: SameSite,
    /// `Partitioned`: in an iframe, the browser keeps separate cookies for each embedding site.
    pub partitioned: bool,
    /// The cookies that browsers may have from an earlier configuration. They are never weaker.
    pub(crate) former: Option<Box<Self>>,
}

/// Which cross-site requests carry the cookies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SameSite {
    /// Links do; forms and scripts do not.
    Lax,
    /// No cross-site request does.
    Strict,
    /// All do; requires `Secure`.
    None,
}

/// `[limits]`: limits of memory and traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LimitsSection {
    /// Memory for sessions.
    pub memory: Memory,
    /// Sessions tracked per peer that lacks them. Beyond it, the outbox tracks whole slots.
    pub outbox_sessions_max: usize,
    /// Longest frame, in bytes.
    pub frame_bytes_max: usize,
    /// Send queue, in bytes, per peer and lane.
    pub lane_queue_bytes_max: usize,
    /// Receive queue, in bytes, per peer and lane.
    pub lane_inbox_bytes_max: usize,
    /// Concurrent connections, including those of unauthenticated clients.
    pub connections_max: usize,
    /// Concurrent handshakes of unauthenticated clients.
    pub handshakes_max: usize,
    /// Number of concurrent handshakes from which clients must validate their address first (QUIC
    /// Retry); at most `handshakes_max`.
    pub handshakes_before_retry: usize,
    /// Interval between two comparisons with a peer.
    pub repair_interval: Duration,
    /// Bytes per second for responses to repair requests.
    pub repair_bytes_per_second: u64,
}
