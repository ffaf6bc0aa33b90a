//! Prepares the nodes of a demo: temporary certificates and configurations from `cert`, and free
//! ports.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;

use tempfile::TempDir;
use transport::NodeName;

use super::no_free_port;
use crate::Result;
use crate::cert;
use crate::cli::{AuthorityArgs, DemoArgs, IssueArgs, MemberAddress, NodeArgs};

const CLUSTER: &str = "demo";

/// Validity of the certificates in days.
const DAYS: u16 = 30;

/// Prefix of configuration variables. The nodes do not inherit those of the terminal, which belong
/// to another cluster.
pub(super) const VARIABLES: &str = "REPLICA__";

/// A prepared cluster.
pub(super) struct Setup {
    /// Deleted with its content when the demo ends.
    _folder: TempDir,
    /// The replication mode.
    pub(super) mode: String,
    pub(super) nodes: Vec<NodeSetup>,
}

/// A prepared node.
#[derive(Clone)]
pub(super) struct NodeSetup {
    pub(super) name: NodeName,
    /// Known before the node is ready, so that its status shows how it catches up.
    pub(super) http: SocketAddr,
    pub(super) config: PathBuf,
    /// Settings that differ from the configuration of `cert`.
    pub(super) variables: BTreeMap<&'static str, String>,
}

impl Setup {
    pub(super) fn make(args: &DemoArgs) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("replica-demo-").tempdir();
        let folder = folder.map_err(|error| {
            format!("cannot prepare the temporary folder: {error}; set TMPDIR to a writable folder")
        })?;
        let http = http_addresses(args)?;
        let members = members(&http)?;
        let ca = folder.path().join("ca");
        let cluster = CLUSTER.parse()?;
        cert::authority(&AuthorityArgs { cluster, out: ca.clone(), days: DAYS })?;
        let mut nodes = Vec::new();
        for (member, http) in members.iter().zip(http) {
            let out = folder.path().join(member.name.as_str());
            let name = member.name.clone();
            cert::node(&NodeArgs {
                name: Some(name.clone()),
                issue: IssueArgs { ca: ca.clone(), out: out.clone(), cluster: None, days: DAYS },
                listen: None,
                members: members.clone(),
                fixed: false,
                mode: args.replication.clone(),
                http: Some(http),
            })?;
            let config = out.join(cert::NODE_CONFIG);
            nodes.push(NodeSetup { name, http, config, variables: variables() });
        }
        Ok(Self { _folder: folder, mode: args.replication.clone(), nodes })
    }
}

/// Names and addresses. A node's UDP port has the number of its HTTP port, if that is free. The
/// ports stay bound until all are known, and are free again when the nodes start.
fn members(http: &[SocketAddr]) -> Result<Vec<MemberAddress>> {
    let bind = |http| UdpSocket::bind(http).or_else(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)));
    let sockets: io::Result<Vec<UdpSocket>> = http.iter().map(bind).collect();
    let mut members = Vec::new();
    for (number, socket) in (1..).zip(&sockets.map_err(|error| no_free_port(&error))?) {
        let name = format!("n{number}").parse()?;
        members.push(MemberAddress { name, address: socket.local_addr()?.to_string() });
    }
    Ok(members)
}

/// Addresses of the nodes: the ports after the page's, or any free ones, chosen as in [`members`].
fn http_addresses(args: &DemoArgs) -> Result<Vec<SocketAddr>> {
    if let Some(page) = args.http {
        let too_high = format!(
            "--http {page}: there are not enough ports after it for the nodes; choose a lower one"
        );
        let port = |number| page.checked_add(number).ok_or(too_high.as_str());
        let address = |number| Ok((Ipv4Addr::LOCALHOST, port(number)?).into());
        return (1..=args.nodes.into()).map(address).collect();
    }
    let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let listeners: io::Result<Vec<TcpListener>> = (0..args.nodes).map(bind).collect();
    let addresses = listeners.and_then(|all| all.iter().map(TcpListener::local_addr).collect());
    addresses.map_err(|error| no_free_port(&error).into())
}

fn variables() -> BTreeMap<&'static str, String> {
    BTreeMap::from([
        ("REPLICA__APP__EXAMPLE", "true".to_owned()),
        ("REPLICA__SESSION__COOKIE__NAME", "demo".to_owned()),
        // The load balancer of the demo polls the nodes, so a drain need not wait for it.
        ("REPLICA__NODE__DRAIN_GRACE", "0s".to_owned()),
        ("REPLICA__LIMITS__REPAIR_INTERVAL", "1s".to_owned()),
        // A visitor who starts only some of the dead nodes should not wait for two minutes.
        ("REPLICA__CLUSTER__RETURN_WITHIN", "20s".to_owned()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ports_follow_the_page_port() {
        let ports = |http| {
            let args = DemoArgs { nodes: 3, replication: String::new(), http: Some(http) };
            let addresses = http_addresses(&args).ok()?;
            Some(addresses.iter().map(SocketAddr::port).collect::<Vec<_>>())
        };
        assert_eq!(ports(8080), Some(vec![8081, 8082, 8083]));
        assert_eq!(ports(u16::MAX - 2), None);
    }

    #[test]
    fn a_udp_port_follows_the_http_port_if_it_is_free() {
        let http = test_support::ports::free_udp_ports(2).unwrap();
        let _taken = UdpSocket::bind(http[1]).unwrap();
        let members = members(&http).unwrap();
        assert_eq!(members[0].address, http[0].to_string());
        assert_ne!(members[1].address, http[1].to_string());
    }
}
