//! Membership of the cluster: Raft replicates the membership state of `protocol`.
//!
//! Raft decides only who is a member; no request for a session waits for it. One, three or five
//! nodes are voters, the others follow the view without Raft. Only this crate uses openraft. It
//! does not know sessions; `replica` implements [`RaftTransport`] for it. What to propose, and who
//! votes, is decided in the crate `membership-machine`.
//!
//! ```text
//! proposal_client  proposals from nodes that do not vote
//! voter            proposals, views and status of a voter
//!   supervisor     starts, watches and stops Raft
//!   requests       handles requests from other nodes
//!   access         which node may propose which change (pure)
//!   machine        state machine for openraft
//!   network        sends requests to other voters
//! muting           keeps openraft's lines out of the application's log
//! store            vote, log and snapshot, in memory
//! wire, link       encoding and transport of requests
//! ```

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod golden_tests;
#[cfg(feature = "hostile-testing")]
pub mod hostile;
mod link;
mod muting;
mod proposal_client;
mod raft_types;
mod settings;
mod store;
mod voter;
mod wire;

pub use link::{RaftTransport, RaftTransportError, ResponseFuture};
pub use proposal_client::ProposalClient;
pub use raft_types::CommandResult;
pub use settings::RaftSettings;
pub use store::RaftStore;
pub use voter::Voter;
pub use voter::requests::VoterResponse;
pub use voter::supervisor::VoterStartError;
pub use wire::{decode_message, encode_message};

/// The result of this crate's large asynchronous functions. An `async fn` is compiled in the crate
/// that awaits it, with all the generic code of openraft that it reaches. A boxed future is
/// compiled here.
pub type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
