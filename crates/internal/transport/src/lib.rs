//! Authenticated links between the nodes of a cluster, with lanes of frames on them.
//!
//! Only this crate depends on quinn, rustls and rcgen. It transports bytes and does not interpret
//! them.
//!
//! ```text
//!  try_send ─► LaneQueue ─► writer ─► stream ═══ QUIC ═══ stream ─► reader ─► Inbox ─► Events
//!                 (queue)    (queue)                                (lane)   (inbox)
//!
//!  accept ──► offers ──┐
//!                      ├─► pair: one attempt becomes the link (link) ─► Up … Down
//!  dial (attempt) ─────┘
//! ```
//!
//! - A *link* is two connections to one peer: one for control, one for data. [`Event::Up`] reports
//!   that both are established, [`Event::Down`] that one of them has ended; the other one is then
//!   closed.
//! - A *stranger* is a node of this cluster that connected without being in the list of peers. If
//!   the endpoint accepts strangers, they get a link like a peer, but are never dialled.
//! - A *lane* is an ordered flow of frames in each direction. When a link ends, undelivered frames
//!   are lost. The user of this crate must send the important ones again.
//! - An *operator* has a certificate of its own kind and can never be a peer or a stranger.
//!   Operators send requests ([`Operator`]), and the embedding program answers them
//!   ([`Endpoint::operators`]). Nodes cannot send such requests.
//! - A certificate can be *revoked*: its authority signs a list, an administrator gives the list to
//!   one node ([`RevocationPaths`]), and linked nodes exchange the newest list.
//! - All queues are bounded, see [`Limits`]. If a peer does not read, [`Endpoint::try_send`]
//!   returns [`SendError::Full`]. If the user does not call [`Events::next`], the peers have to
//!   wait.
//! - Both sides authenticate with certificates over TLS 1.3. The DNS name
//!   `NODE.CLUSTER.replica.internal` in the certificate identifies a node.

#[cfg(not(any(feature = "aws-lc-rs", feature = "ring")))]
compile_error!("no cryptography provider: enable the feature `aws-lc-rs` or `ring`");

mod counters;
mod endpoint;
mod error;
mod event;
mod frame;
#[cfg(feature = "hostile-testing")]
pub mod hostile;
mod limits;
mod link;
mod name;
mod operators;
mod probe;
mod random;
#[cfg(feature = "simulation")]
pub mod simulation;
mod system;
mod tls;

pub use counters::{Counters, LaneCounters, Refusal};
pub use endpoint::identify::{DialError, IdentifyError};
pub use endpoint::socket::uses_system_sockets;
pub use endpoint::{
    Endpoint, EndpointConfig, Events, PeerAddress, PeerStatus, RELOAD_INTERVAL_DEFAULT,
};
pub use error::{SendError, StartError, TlsError};
pub use event::{DownReason, Event, FrameViolation};
pub use limits::{HELLO_BYTES_MAX, Limits, OPERATOR_ANSWER_BYTES_MAX, OPERATOR_REQUEST_BYTES_MAX};
pub use link::lane::Lane;
pub use name::{ClusterName, NAME_BYTES_MAX, NameError, NodeName};
pub use operators::client::{Operator, OperatorError};
pub use operators::exchange::RequestRejection;
pub use operators::{OperatorRequest, Operators};
pub use probe::Obstacle;
pub use system::exposed_permissions;
pub use tls::cipher::Cipher;
pub use tls::cluster_secret::{ClusterSecret, SecretAuthority};
pub use tls::credentials::install_default_provider;
pub use tls::identity::{
    Holder, Identity, IdentityError, OperatorIdentity, PEM_BYTES_MAX, TlsFile, TlsPaths,
};
pub use tls::issue;
pub use tls::problem::CertificateProblem;
pub use tls::revocation::files::{RevocationFileError, RevocationPaths};
pub use tls::revocation::{ListNumber, RevocationError, RevocationList, Serial, SerialError};
pub use tls::subject::SubjectError;
