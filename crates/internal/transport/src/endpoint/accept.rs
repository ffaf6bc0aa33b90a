//! Incoming connections: limits them, authenticates them, and passes them to links or operators.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::{Connecting, Connection, ConnectionError, Incoming, Side, TransportErrorCode};
use tokio::time::timeout;

use crate::counters::{Refusal, count};
use crate::endpoint::Shared;
use crate::endpoint::handshakes::{Admission, HandshakeSlot, Handshakes};
use crate::error::AttemptError;
use crate::event::Close;
use crate::link::attempt::Offer;
use crate::link::stream_header::StreamHeader;
use crate::name::NodeName;
use crate::operators;
use crate::tls::Purpose;
use crate::tls::identity::Holder;

/// Accepts connections until the endpoint is closed.
pub(crate) async fn run(shared: Arc<Shared>) {
    let handshakes = Handshakes::default();
    while let Some(incoming) = shared.endpoint.accept().await {
        shared.own_handshakes.note_arrival(incoming.orig_dst_cid());
        let from = incoming.remote_address();
        let Some((incoming, handshake_slot)) = admit(&shared, incoming, &handshakes) else {
            continue;
        };
        let connecting = match incoming.accept() {
            Ok(connecting) => connecting,
            Err(error) => {
                refuse(&shared, &error.into(), from);
                continue;
            }
        };
        let handshake = receive(shared.clone(), connecting, from);
        shared.spawn(async move {
            handshake.await;
            drop(handshake_slot);
        });
    }
}

/// Accepts a handshake, requires address validation first, or refuses it.
fn admit(
    shared: &Shared,
    incoming: Incoming,
    handshakes: &Handshakes,
) -> Option<(Incoming, HandshakeSlot)> {
    let (limits, from) = (&shared.limits, incoming.remote_address());
    let is_member = || shared.peers.has_node_at(from.ip());
    let admission = if shared.endpoint.open_connections() >= limits.connections_max {
        Admission::Busy
    } else {
        handshakes.admit(from.ip(), incoming.remote_address_validated(), is_member, limits)
    };
    match admission {
        Admission::Slot(handshake_slot) => return Some((incoming, handshake_slot)),
        Admission::Retry => {
            count(&shared.meters.retries);
            // `retry` fails only if the address is already validated, and here it is not.
            let _ = incoming.retry();
        }
        Admission::Busy => {
            shared.refuse(Refusal::Busy, from);
            incoming.refuse();
        }
    }
    None
}

/// A connection with a complete handshake.
enum Arrival {
    /// One of the two connections of a link.
    LinkConnection(NodeName, Offer),
    Operator(Connection, NodeName),
}

/// Handles one handshake from its first packet to its result.
async fn receive(shared: Arc<Shared>, connecting: Connecting, from: SocketAddr) {
    let limit = shared.limits.connect_timeout;
    let arrival = timeout(limit, complete_handshake(&shared, connecting)).await;
    match arrival.unwrap_or(Err(AttemptError::Refused(Refusal::Slow))) {
        Ok(Arrival::LinkConnection(name, offer)) => shared.peers.hand_over(&shared, &name, offer),
        Ok(Arrival::Operator(connection, name)) => {
            // Use a separate task: the current one counts as a handshake.
            shared.spawn(operators::serve(shared.clone(), connection, name.to_string()));
        }
        Err(error) => refuse(&shared, &error, from),
    }
}

async fn complete_handshake(
    shared: &Shared,
    connecting: Connecting,
) -> Result<Arrival, AttemptError> {
    let connection = connecting.await?;
    let reject =
        |reason_text: &str| connection.close(Close::Refused.code(), reason_text.as_bytes());
    match Purpose::of(&connection) {
        Some(Purpose::Lanes) => {
            let name = identify(shared, &connection)
                .inspect_err(|refusal| reject(&shared.reason_text(*refusal)))?;
            let (lane, receive, stream_header) = StreamHeader::receive(&connection).await?;
            Ok(Arrival::LinkConnection(name, Offer { connection, lane, receive, stream_header }))
        }
        // The client only wants this node's certificate, and closes the connection itself.
        Some(Purpose::Identify) => Err(connection.closed().await.into()),
        Some(Purpose::Operators) => {
            let name = shared
                .authenticate(&connection, Holder::Operator)
                .inspect_err(|refusal| reject(refusal.operator_message()))?;
            Ok(Arrival::Operator(connection, name))
        }
        // TLS requires that both sides agree on a protocol.
        None => Err(Refusal::Handshake.into()),
    }
}

/// Authenticates the node at the other end, and checks that this node accepts links with it.
fn identify(shared: &Shared, connection: &Connection) -> Result<NodeName, Refusal> {
    let name = shared.authenticate(connection, Holder::Node)?;
    if name == shared.name {
        return Err(Refusal::OtherName);
    }
    shared.peers.admits(&name).map(|()| name)
}

fn refuse(shared: &Shared, error: &AttemptError, from: SocketAddr) {
    if !matches!(error, AttemptError::Connection(error) if is_abandoned(error)) {
        shared.refuse(error.refusal(Side::Server).unwrap_or(Refusal::Handshake), from);
    }
}

/// True if the peer only gave up its attempt, which is not a refusal. During the handshake, QUIC
/// reports this as a transport error.
fn is_abandoned(error: &ConnectionError) -> bool {
    let is_during_handshake = matches!(error, ConnectionError::ConnectionClosed(close)
        if close.error_code == TransportErrorCode::APPLICATION_ERROR);
    let is_afterwards =
        matches!(error, ConnectionError::ApplicationClosed(_) | ConnectionError::LocallyClosed);
    is_during_handshake || is_afterwards
}
