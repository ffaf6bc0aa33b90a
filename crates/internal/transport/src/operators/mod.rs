//! The server side for operators: authenticates them and limits their connections and requests. The
//! embedding program receives and interprets the requests.

pub(crate) mod client;
pub(crate) mod exchange;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::counters::{Refusal, count};
use crate::endpoint::Shared;
use crate::event::Close;
use crate::limits::{
    OPERATOR_ANSWER_BYTES_MAX, OPERATOR_REQUEST_BYTES_MAX, OPERATOR_REQUESTS_MAX, OPERATORS_MAX,
};
use crate::link::{join, joined};
use crate::operators::exchange::{ExchangeError, RequestRejection};

/// First message of a node to an accepted operator, on a stream of its own. Only then does the
/// operator know that its certificate was accepted.
pub(crate) const WELCOME: [u8; 1] = [1];

/// Receives operator requests, one by one. See
/// [`Endpoint::operators`](crate::Endpoint::operators).
#[derive(Debug)]
pub struct Operators {
    requests: mpsc::Receiver<OperatorRequest>,
    stopping: watch::Receiver<bool>,
}

/// An operator request. If it is dropped, the operator is told that it was refused.
#[derive(Debug)]
pub struct OperatorRequest {
    /// Name of the operator, from the certificate.
    pub operator: String,
    /// Address of the operator.
    pub from: SocketAddr,
    /// The request; at most [`OPERATOR_REQUEST_BYTES_MAX`] bytes.
    pub bytes: Bytes,
    answer: oneshot::Sender<Bytes>,
}

impl Operators {
    /// Waits for the next request. Returns `None` when the endpoint stops. Cancel safe.
    pub async fn next(&mut self) -> Option<OperatorRequest> {
        tokio::select! {
            biased;
            // An error means that the endpoint is gone.
            _ = self.stopping.wait_for(|stopping| *stopping) => None,
            request = self.requests.recv() => request,
        }
    }
}

impl OperatorRequest {
    /// Sends the answer, at most [`OPERATOR_ANSWER_BYTES_MAX`] bytes. If it is longer, the operator
    /// gets an error instead. A late answer is dropped.
    pub fn answer(self, bytes: Bytes) {
        // Fails only if the operator no longer waits.
        let _ = self.answer.send(bytes);
    }
}

/// The queue of requests for the embedding program, and the slots for connected operators.
#[derive(Debug)]
pub(crate) struct OperatorQueue {
    requests: mpsc::Sender<OperatorRequest>,
    /// The receiver, until the embedding program takes it.
    untaken: Mutex<Option<mpsc::Receiver<OperatorRequest>>>,
    slots: Arc<Semaphore>,
}

impl OperatorQueue {
    pub(crate) fn new() -> Self {
        // Requests that their operator gave up may still be in the queue, so it can be full even
        // for allowed requests.
        let (requests, untaken) = mpsc::channel(OPERATORS_MAX * OPERATOR_REQUESTS_MAX);
        let slots = Arc::new(Semaphore::new(OPERATORS_MAX));
        Self { requests, untaken: Mutex::new(Some(untaken)), slots }
    }

    pub(crate) fn operators(&self, stopping: watch::Receiver<bool>) -> Option<Operators> {
        let requests = self.untaken.lock().take()?;
        Some(Operators { requests, stopping })
    }

    fn put(&self, request: OperatorRequest) -> Result<(), RequestRejection> {
        if self.untaken.lock().is_some() {
            return Err(RequestRejection::NoHandler);
        }
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestRejection::Busy,
            mpsc::error::TrySendError::Closed(_) => RequestRejection::NoHandler,
        })
    }

    /// Waits until all operators have disconnected.
    pub(crate) async fn all_disconnected(&self) {
        // Fails only if the semaphore is closed, which never happens.
        let _ = self.slots.acquire_many(OPERATORS_MAX as u32).await;
    }
}

/// Serves an authenticated operator until it disconnects.
pub(crate) async fn serve(shared: Arc<Shared>, connection: Connection, operator: String) {
    let from = connection.remote_address();
    let Ok(_slot) = shared.operator_queue.slots.clone().try_acquire_owned() else {
        shared.refuse(Refusal::Busy, from);
        let reason_text = format!("{} already serves {OPERATORS_MAX} operators", shared.name);
        return connection.close(Close::Busy.code(), reason_text.as_bytes());
    };
    tracing::info!(operator, "operator connected from {from}");
    let (close, reason_text) = serve_connection(&shared, &connection, &operator).await;
    connection.close(close.code(), reason_text.as_bytes());
    tracing::info!(operator, "operator disconnected");
}

/// Answers requests until the connection must end. Returns the reason.
async fn serve_connection(
    shared: &Arc<Shared>,
    connection: &Connection,
    operator: &str,
) -> (Close, &'static str) {
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(OPERATOR_REQUESTS_MAX as u32));
    let gone = (Close::Abandoned, "");
    // An operator that accepts no stream must not keep its slot.
    let welcomed = timeout(shared.limits.connect_timeout, welcome(connection)).await;
    if !matches!(welcomed, Ok(Some(()))) {
        return gone;
    }
    let mut requests = JoinSet::new();
    let mut aged = pin!(sleep(shared.limits.connection_age_max));
    let mut revoked = pin!(shared.revocations.revoked(connection));
    let idle_timeout = shared.limits.operator_idle_timeout;
    let end = loop {
        tokio::select! {
                    stream = connection.accept_bi() => match stream {
                        Ok((send, receive)) => {
        let (from, operator) = (connection.remote_address(), operator.to_owned());
        requests.spawn(Request { shared: shared.clone(), from, operator }.serve(send, receive));
                        }
                        Err(_) => return gone,
                    },
                    Ok(_) = connection.accept_uni() => {
                        return (Close::Violation, "an unexpected stream");
                    }
                    Some(end) = requests.join_next() => drop(joined(end)),
                    () = shared.stopped() => break (Close::Stopped, "this node was stopped"),
                    reason_text = &mut revoked => return (Close::Refused, reason_text),
                    () = &mut aged => break (Close::Aged, "the connection reached its maximum age"),
                    () = sleep(idle_timeout), if requests.is_empty() => {
                        break (Close::Aged, "idle timeout");
                    }
                }
    };
    // Finish the current requests; each has a deadline.
    join(&mut requests).await;
    end
}

async fn welcome(connection: &Connection) -> Option<()> {
    let mut stream = connection.open_uni().await.ok()?;
    stream.write_all(&WELCOME).await.ok()?;
    stream.finish().ok()
}

/// One request, from its first byte to the last byte of its answer.
struct Request {
    shared: Arc<Shared>,
    from: SocketAddr,
    operator: String,
}

impl Request {
    async fn serve(self, mut send: SendStream, mut receive: RecvStream) {
        let meters = self.shared.meters.clone();
        let deadline = self.shared.limits.operator_deadline;
        let answered = timeout(deadline, self.exchange(&mut send, &mut receive)).await;
        let why = match answered.unwrap_or(Err(Some(RequestRejection::Late))) {
            Ok(()) => return count(&meters.operator_requests),
            Err(why) => why,
        };
        count(&meters.operator_requests_refused);
        // Errors mean that the stream has already ended. Without the reset, a dropped stream would
        // look as if it had ended cleanly.
        let code = why.map_or(VarInt::from_u32(0), RequestRejection::code);
        let _ = send.reset(code);
        let _ = receive.stop(code);
    }

    /// Returns an error if there was no answer; the reason is `None` if the operator gave up.
    async fn exchange(
        self,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), Option<RequestRejection>> {
        let Self { shared, from, operator } = self;
        let received = tokio::select! {
            received = exchange::receive(receive, OPERATOR_REQUEST_BYTES_MAX) => received,
            () = shared.stopped() => return Err(Some(RequestRejection::Stopping)),
        };
        let bytes = received.map_err(|broken| match broken {
            ExchangeError::TooLong => Some(RequestRejection::TooLong),
            ExchangeError::Malformed => Some(RequestRejection::Malformed),
            ExchangeError::Stopped(_) | ExchangeError::Lost(_) => None,
        })?;
        let (answer, mut answered) = oneshot::channel();
        shared.operator_queue.put(OperatorRequest { operator, from, bytes, answer })?;
        let answer = tokio::select! {
            answer = &mut answered => answer.map_err(|_| RequestRejection::Dropped)?,
            _ = send.stopped() => return Err(None),
            // Another thread can answer and then stop the node between the polls of two branches.
            () = shared.stopped() => {
                answered.try_recv().map_err(|_| RequestRejection::Interrupted)?
            }
        };
        if answer.len() > OPERATOR_ANSWER_BYTES_MAX {
            tracing::warn!("an answer to an operator is too long ({} bytes)", answer.len());
            return Err(Some(RequestRejection::AnswerTooLong));
        }
        exchange::send(send, answer).await.map_err(|_| None)?;
        // The connection must not be closed before the operator has received the answer.
        send.stopped().await.map_err(|_| None)?;
        Ok(())
    }
}
