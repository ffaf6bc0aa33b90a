//! How an operator reaches a node: over its UDP port, or over the Redis port of a node that runs alone.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use axum::body::Bytes;
use parking_lot::Mutex;
use replica::Config;
use replica::config::{RespAddress, operator_from_env};
use replica::operate::{Request, read_answer};
use resp_server::OperatorConnection;
use transport::{Limits, NodeName};

use super::{OPERATOR_FOLDER, identity};
use crate::Result;
use crate::cert::NODE_CONFIG;
use crate::cli::{DEFAULT_NODE, OperateArgs};

/// Where the manual starts a node that runs alone.
const USUAL_REDIS_PORT: u16 = 6379;

/// A connection to one node.
pub(super) enum Operator {
    Quic(transport::Operator),
    RedisPort(NodeName, Mutex<OperatorConnection>),
}

impl Operator {
    pub(super) async fn connect(args: &OperateArgs, address: &str) -> Result<Self> {
        if names_no_cluster(args)? {
            let default = Path::new(NODE_CONFIG);
            let file = args.config.as_deref().or_else(|| default.exists().then_some(default));
            if let Some(config) = Config::load_if_alone(file)?
                && let Some(port) = &config.resp().listen
            {
                return Self::connect_to_port(port, config.resp_password()?.as_deref());
            }
            if args.config.is_none()
                && let Err(without_certificate) = identity(args)
            {
                let port =
                    RespAddress::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, USUAL_REDIS_PORT)));
                return Self::connect_to_port(&port, None).map_err(|_| {
                    format!(
                        "{without_certificate}; for a node that runs alone, set its \
                         REPLICA__RESP__LISTEN, or name its file with --config"
                    )
                    .into()
                });
            }
        }
        let identity = identity(args)?;
        Ok(Self::Quic(transport::Operator::connect(&identity, address, &Limits::default()).await?))
    }

    pub(super) fn node(&self) -> &NodeName {
        match self {
            Self::Quic(operator) => operator.node(),
            Self::RedisPort(name, _) => name,
        }
    }

    /// Returns the encoded answer.
    pub(super) async fn request(&self, request: &Request) -> Result<Bytes> {
        match self {
            Self::Quic(operator) => Ok(operator.request(request.to_bytes()).await?),
            Self::RedisPort(name, connection) => {
                let answer = connection.lock().request(&request.to_bytes());
                Ok(answer.map_err(|problem| format!("{name}: {problem}"))?.into())
            }
        }
    }

    pub(super) async fn close(self) {
        match self {
            Self::Quic(operator) => operator.close().await,
            Self::RedisPort(..) => {}
        }
    }

    fn connect_to_port(port: &RespAddress, password: Option<&str>) -> Result<Self> {
        let explain = |problem| {
            format!(
                "cannot use the Redis port at {port}: {problem}; run this command with the \
                 configuration of the node, or with the secret of its cluster"
            )
        };
        let mut connection = OperatorConnection::open(port, password).map_err(explain)?;
        let status =
            read_answer(&connection.request(&Request::Status.to_bytes()).map_err(explain)?)?;
        let name = status["name"].as_str().unwrap_or_default().parse()?;
        Ok(Self::RedisPort(name, Mutex::new(connection)))
    }
}

/// A command that names a node, a cluster or credentials must never reach another node instead.
fn names_no_cluster(args: &OperateArgs) -> Result<bool> {
    Ok(args.node == DEFAULT_NODE
        && args.certificate.is_none()
        && args.cluster.is_none()
        && (args.config.is_some()
            || (operator_from_env()?.is_none() && !Path::new(OPERATOR_FOLDER).exists())))
}
