//! Transport for requests between voters: bytes to a node, and its response. `replica` implements
//! it over QUIC, tests in memory.

use protocol::MemberName;

use crate::BoxFuture;

/// A pending response.
pub type ResponseFuture<'a> = BoxFuture<'a, Result<Vec<u8>, RaftTransportError>>;

/// Carries requests to other nodes. The receiving node passes them to
/// [`crate::Voter::handle_request`] with the authenticated sender.
pub trait RaftTransport: Send + Sync + 'static {
    /// Sends a request to this node and waits for its response. The implementation must
    /// authenticate the node; otherwise two quorums are possible. It needs no timeout: the caller
    /// drops the future.
    fn request<'a>(&'a self, to: &'a MemberName, request: Vec<u8>) -> ResponseFuture<'a>;
}

/// Why there is no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftTransportError {
    /// There is no connection; the node did not receive the request. A retry may succeed.
    #[error("cannot reach {0}")]
    Unreachable(MemberName),
    /// The connection ended before the response; the node may have acted on the request.
    #[error("lost the connection to {0} before it answered")]
    ConnectionLost(MemberName),
}
