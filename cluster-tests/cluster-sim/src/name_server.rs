//! Decides which nodes DNS lists.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use virtual_os::{dns, now};

/// Lists the nodes that run.
pub(crate) const DNS_NAME: &str = "nodes.test";

/// Which of the running nodes DNS lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Listing {
    #[default]
    All,
    Oldest,
    Nobody,
    /// The nodes that have passed their last probe, as in Swarm, ECS and Consul.
    Ready,
    /// The same, but without such a node the lookup fails, as on an internal network of Swarm.
    ReadyOrFailure,
    /// Each node has its [`own_name`], as in Compose. The name of a stopped node is unknown.
    OwnNames,
    /// The same, but the lookup of a stopped node fails, as under systemd-resolved.
    OwnNamesOrFailure,
}

#[derive(Default)]
pub(crate) struct NameServer {
    pub(crate) listing: Listing,
    /// [`DNS_NAME`] keeps the address of an ended node for this long.
    pub(crate) stale_for: Duration,
    /// The addresses of ended nodes, each with the time of the end.
    ended: BTreeMap<IpAddr, Duration>,
}

/// A node as the name server knows it.
pub(crate) struct Entry {
    pub(crate) node: usize,
    pub(crate) ip: IpAddr,
    pub(crate) is_running: bool,
    pub(crate) is_ready: bool,
}

impl NameServer {
    pub(crate) fn handle_end(&mut self, ip: IpAddr) {
        self.ended.insert(ip, now());
    }

    pub(crate) fn publish(&mut self, entries: &[Entry], lag: Duration) {
        let mut addresses = Vec::new();
        for entry in entries {
            let is_listed = match self.listing {
                Listing::All => entry.is_running,
                Listing::Oldest => entry.is_running && addresses.is_empty(),
                Listing::Nobody => false,
                Listing::Ready | Listing::ReadyOrFailure => entry.is_ready,
                Listing::OwnNames | Listing::OwnNamesOrFailure => {
                    self.publish_own_name(entry, lag);
                    false
                }
            };
            if is_listed {
                addresses.push(entry.ip);
            }
        }
        self.ended.retain(|ip, at| now() - *at < self.stale_for && !addresses.contains(ip));
        addresses.extend(self.ended.keys());
        if addresses.is_empty() && self.listing == Listing::ReadyOrFailure {
            dns::fail(DNS_NAME);
        } else {
            dns::publish(DNS_NAME, addresses, lag);
        }
    }

    fn publish_own_name(&self, entry: &Entry, lag: Duration) {
        let name = own_name(entry.node);
        if entry.is_running {
            dns::publish(&name, vec![entry.ip], lag);
        } else if self.listing == Listing::OwnNamesOrFailure {
            dns::fail(&name);
        } else {
            dns::publish(&name, Vec::new(), lag);
        }
    }
}

pub(crate) fn own_name(node: usize) -> String {
    format!("node{}", node + 1)
}
