//! Sends one HTTP request to a node on a new connection, with limits for time and size.

use std::error::Error as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use thiserror::Error;

/// Maximum size of a response body, in bytes. The pages of a node are much smaller.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Why there is no response.
#[derive(Debug, Error)]
pub(crate) enum ClientError {
    /// The node has not received the request.
    #[error("cannot be reached ({0})")]
    Connect(String),
    /// The node may have handled the request.
    #[error("closed the connection ({0})")]
    Broken(String),
    /// The node may have handled the request.
    #[error("sent a response that is invalid or too long ({0})")]
    Body(Box<dyn std::error::Error + Send + Sync>),
    /// The node may still handle the request.
    #[error("did not answer within {0:?}")]
    Slow(Duration),
}

impl ClientError {
    /// True if the request certainly had no effect.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self, Self::Connect(_))
    }
}

/// Sends a request unchanged, including `Host`, and waits for the whole response.
pub(crate) async fn send(
    node: SocketAddr,
    request: Request<Bytes>,
    time_limit: Duration,
) -> Result<Response<Bytes>, ClientError> {
    let answer = tokio::time::timeout(time_limit, exchange(node, request)).await;
    answer.unwrap_or(Err(ClientError::Slow(time_limit)))
}

async fn exchange(
    node: SocketAddr,
    mut request: Request<Bytes>,
) -> Result<Response<Bytes>, ClientError> {
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let uri = Uri::builder().scheme("http").authority(node.to_string()).path_and_query(path);
    *request.uri_mut() = uri.build().map_err(|error| ClientError::Connect(error.to_string()))?;
    let client = Client::builder(TokioExecutor::new()).build_http();
    let answer = client.request(request.map(Full::new)).await.map_err(|error| {
        // The outer errors name only the step that has failed.
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        let cause = causes.last().unwrap_or(&error).to_string();
        if error.is_connect() { ClientError::Connect(cause) } else { ClientError::Broken(cause) }
    })?;
    let (head, body) = answer.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(ClientError::Body)?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// Sends a GET request.
pub(crate) async fn get(
    node: SocketAddr,
    path: &'static str,
    time_limit: Duration,
) -> Result<Response<Bytes>, ClientError> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static(path);
    send(node, request, time_limit).await
}

/// Address of a listener as seen from the same machine.
pub(crate) fn reachable(listener: SocketAddr) -> SocketAddr {
    let ip = match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other @ (IpAddr::V4(_) | IpAddr::V6(_)) => other,
    };
    (ip, listener.port()).into()
}
