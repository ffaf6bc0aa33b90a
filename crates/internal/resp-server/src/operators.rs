//! The command with which operators reach a node that runs alone.
//!
//! Such a node has no secret with which an operator could connect to its UDP port. So `REPLICA.OPERATE`
//! carries one request of an operator and its answer. The node accepts only requests about its status
//! and its keys, which a client of the port can read and delete anyway.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use migration::connect;
use replica::config::RespAddress;
use resp::{Reply, Request};

use crate::server::Shared;

const COMMAND: &str = "REPLICA.OPERATE";

/// An operator's connection to the Redis port of a node that runs alone. Its calls block.
pub struct OperatorConnection(redis::Connection);

impl OperatorConnection {
    /// # Errors
    /// Why the port cannot be used.
    pub fn open(address: &RespAddress, password: Option<&str>) -> Result<Self, String> {
        connect(address, password).map(Self).map_err(|error| error.to_string())
    }

    /// Sends an encoded request, and returns the encoded answer.
    ///
    /// # Errors
    /// The connection has failed, or the server is no node that runs alone.
    pub fn request(&mut self, request: &[u8]) -> Result<Vec<u8>, String> {
        redis::cmd(COMMAND).arg(request).query(&mut self.0).map_err(|error| match error.code() {
            Some("NOAUTH") => "it needs the password of resp.password_file".to_owned(),
            Some(_) => "it is a Redis, or a member of a cluster".to_owned(),
            None => error.to_string(),
        })
    }
}

/// The work for a request; `None` if it is another command, or if the node does not run alone.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    from: Option<SocketAddr>,
    request: &Request,
) -> Option<BoxFuture<'static, Reply>> {
    let operators = shared.operators.get()?;
    let [command, asked] = request.arguments() else { return None };
    if !command.eq_ignore_ascii_case(COMMAND.as_bytes()) {
        return None;
    }
    let operators = operators.clone();
    let asked = asked.clone();
    let from = from.map_or_else(|| "unix".to_owned(), |from| from.to_string());
    Some(async move { operators.answer(&asked, &from).await.into() }.boxed())
}
