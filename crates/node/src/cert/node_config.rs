//! The configuration for a new certificate. It is complete, so that the node can start with it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use transport::{ClusterName, NodeName};

use super::{CA_CERT, NODE_CERT, NODE_KEY, TOKEN_KEYS};
use crate::Result;
use crate::cli::{MemberAddress, NodeArgs};
use crate::run::HTTP_PORT;

/// Default QUIC port for the other nodes (UDP).
const QUIC_PORT: u16 = 7001;

/// The content of `node.toml`; `Display` writes the file.
pub(super) struct NodeConfig<'a> {
    cluster: &'a ClusterName,
    name: &'a NodeName,
    args: &'a NodeArgs,
    listen: SocketAddr,
    members: BTreeMap<NodeName, String>,
    http: SocketAddr,
}

impl<'a> NodeConfig<'a> {
    /// Derives missing settings from the others.
    pub(super) fn new(
        cluster: &'a ClusterName,
        own_name: &'a NodeName,
        args: &'a NodeArgs,
    ) -> Result<Self> {
        let mut members = BTreeMap::new();
        for MemberAddress { name, address } in &args.members {
            if members.insert(name.clone(), address.clone()).is_some() {
                return Err(format!("--member {name} is given twice; list each node once").into());
            }
        }
        let own = members.get(own_name).cloned();
        let listen = match (args.listen, &own) {
            (Some(listen), _) => listen,
            (None, Some(own)) => listen_for(own),
            (None, None) => (Ipv4Addr::LOCALHOST, QUIC_PORT).into(),
        };
        if own.is_none() {
            let is_alone = members.is_empty() && args.listen.is_none();
            // Other nodes cannot connect to a wildcard address, and cannot guess a missing one.
            let is_reachable = args.listen.is_some_and(|listen| !listen.ip().is_unspecified());
            if !is_alone && !is_reachable {
                let remedy = format!("add --member {own_name}=HOST:PORT");
                return Err(
                    format!("other nodes need an address to reach {own_name}; {remedy}").into()
                );
            }
            members.insert(own_name.clone(), listen.to_string());
        }
        let http = args
            .http
            .unwrap_or_else(|| (Ipv4Addr::LOCALHOST, http_port(&members, own_name)).into());
        Ok(Self { cluster, name: own_name, args, listen, members, http })
    }

    /// A hint for the operator: empty, or one line.
    pub(super) fn advice(&self) -> &'static str {
        if self.is_alone() {
            "This is the only node so far. For a cluster, pass --member once for each node.\n"
        } else {
            ""
        }
    }

    fn is_alone(&self) -> bool {
        self.members.len() == 1
    }
}

/// A different HTTP port for each member on the same host.
fn http_port(members: &BTreeMap<NodeName, String>, own_name: &NodeName) -> u16 {
    let host =
        |name: &NodeName| members.get(name).and_then(|address| Some(address.rsplit_once(':')?.0));
    let neighbours = members.keys().filter(|name| host(name) == host(own_name));
    let mut ports = neighbours.zip(HTTP_PORT..);
    ports.find(|(name, _)| *name == own_name).map_or(HTTP_PORT, |(_, port)| port)
}

/// Returns the address itself if it is on loopback, otherwise all interfaces: a DNS name or NAT may
/// hide the real address.
fn listen_for(own: &str) -> SocketAddr {
    let port = own.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(QUIC_PORT);
    match own.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => address,
        Ok(SocketAddr::V6(_)) => (IpAddr::V6(Ipv6Addr::UNSPECIFIED), port).into(),
        Ok(SocketAddr::V4(_)) | Err(_) => (IpAddr::V4(Ipv4Addr::UNSPECIFIED), port).into(),
    }
}

impl fmt::Display for NodeConfig<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, name, listen, .. } = *self;
        writeln!(
            f,
            "# Node {name} of the cluster {cluster}. Missing keys have their defaults;\n\
             # configs/node.toml of the project explains every key.\n\n\
             [node]\nname = \"{name}\"\nlisten = \"{listen}\""
        )?;
        if !self.args.fixed {
            let own = self.members.get(name).map_or("", String::as_str);
            writeln!(
                f,
                "# Address of this node for the other nodes (UDP).\n\
                 advertise = {}\n\
                 # Keeps the list of revoked certificates across restarts.\n\
                 data_dir = \"data\"",
                quoted(own),
            )?;
        }
        writeln!(f, "\n[cluster]\nname = \"{cluster}\"")?;
        if self.args.fixed {
            writeln!(
                f,
                "\n# Addresses of all nodes (UDP), the same on every node.\n\
                 [cluster.members]"
            )?;
            for (member, address) in &self.members {
                writeln!(f, "{member} = {}", quoted(address))?;
            }
        } else if self.is_alone() {
            writeln!(
                f,
                "# This node bootstraps a cluster alone. Other nodes use its address as a seed.\n\
                 # List them here too, so that this node looks for them after a restart.\n\
                 seeds = []"
            )?;
        } else {
            let seeds: Vec<String> = self.members.values().map(|seed| quoted(seed)).collect();
            writeln!(
                f,
                "# Addresses through which nodes find each other; the same on every node.\n\
                 seeds = [{}]\n\
                 # Number of nodes that must be running before they bootstrap a cluster.\n\
                 expect = {}",
                seeds.join(", "),
                seeds.len(),
            )?;
        }
        if !self.args.fixed {
            writeln!(
                f,
                "\n[persistence]\n\
                 # Sessions survive a stop of all nodes in this folder. Without a disk, replace the\n\
                 # line with enabled = false.\n\
                 dir = \"sessions\""
            )?;
        }
        self.write_settings(f)
    }
}

impl NodeConfig<'_> {
    /// Writes the sections after `[cluster]`.
    fn write_settings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = quoted(&self.args.mode);
        let http = self.http;
        // A node on another machine may well serve HTTP on loopback, behind a proxy with TLS.
        let cookie = if self.listen.ip().is_loopback() && http.ip().is_loopback() {
            "# Safari drops Secure cookies on http://localhost. Remove this line behind TLS.\n\
             cookie.secure = false\n"
        } else {
            ""
        };
        let ack = if self.args.fixed && self.is_alone() {
            "# \"local\" is for a single node; use \"one\" for two nodes or more.\nack = \"local\""
        } else {
            "# A request is answered once one other node has its writes, if there is another one.\n\
             ack = \"one\""
        };
        writeln!(
            f,
            "\n[replication]\n\
             # \"all-to-all\": every node keeps every session. \"primary-backup\": two nodes do.\n\
             mode = {mode}\n{ack}\n\n\
             [session]\ntoken_keys = \"{TOKEN_KEYS}\"\n{cookie}\n\
             [tls]\nca = \"{CA_CERT}\"\ncert = \"{NODE_CERT}\"\nkey = \"{NODE_KEY}\"\n\n\
             # Settings of the application; replica-node serves HTTP at this address.\n\
             [app]\nhttp = \"{http}\""
        )
    }
}

/// Quotes user input as a TOML string: every JSON escape is valid in TOML.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_on_one_host_have_different_http_ports() {
        let members = [
            ("n1", "127.0.0.1:7001"),
            ("n2", "10.0.0.2:7001"),
            ("n3", "127.0.0.1:7003"),
            ("n4", "127.0.0.1:7004"),
        ];
        let members: BTreeMap<NodeName, String> =
            members.map(|(name, address)| (name.parse().unwrap(), address.to_owned())).into();
        let ports: Vec<u16> = members.keys().map(|name| http_port(&members, name)).collect();
        assert_eq!(ports, [8080, 8080, 8081, 8082]);
    }

    #[test]
    fn the_listen_address_follows_from_the_member_address() {
        for (own, listen) in [
            ("127.0.0.1:7002", "127.0.0.1:7002"),
            ("[::1]:7002", "[::1]:7002"),
            ("10.0.0.1:7002", "0.0.0.0:7002"),
            ("[2001:db8::1]:7002", "[::]:7002"),
            ("n1.example:7002", "0.0.0.0:7002"),
        ] {
            assert_eq!(listen_for(own).to_string(), listen, "{own}");
        }
    }
}
