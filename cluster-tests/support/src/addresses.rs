//! The HTTP addresses of the nodes of a cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::{Client, RequestError, Response};

/// The nodes of a cluster as clients reach them: over TCP, or in a simulation.
pub trait Nodes: Clone + Send + Sync {
    fn node_count(&self) -> usize;

    fn get(&self, client: &mut Client, node: usize, path: &str) -> Result<Response, RequestError>;
}

/// The HTTP address of each node, shared with clients. It changes when the node restarts.
#[derive(Debug, Clone)]
pub struct NodeAddresses(Arc<Mutex<Vec<SocketAddr>>>);

impl NodeAddresses {
    /// Addresses of nodes that have not started yet. They refuse connections.
    pub fn unknown(nodes: usize) -> Self {
        Self(Arc::new(Mutex::new(vec![(Ipv4Addr::LOCALHOST, 0).into(); nodes])))
    }

    pub fn of(&self, node: usize) -> SocketAddr {
        self.0.lock()[node]
    }

    pub fn set(&self, node: usize, http: SocketAddr) {
        self.0.lock()[node] = http;
    }

    pub fn node_count(&self) -> usize {
        self.0.lock().len()
    }
}

impl Nodes for NodeAddresses {
    fn node_count(&self) -> usize {
        self.node_count()
    }

    fn get(&self, client: &mut Client, node: usize, path: &str) -> Result<Response, RequestError> {
        client.get(self.of(node), path)
    }
}
