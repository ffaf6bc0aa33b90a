//! Nodes that clients reach only through something in front of them.

use std::net::SocketAddr;

use anyhow::Result;

use crate::addresses::NodeAddresses;
use crate::cluster::{Cluster, Nodes};

/// A cluster whose clients use other addresses than its status and its operators.
#[derive(Debug)]
pub(super) struct Behind {
    pub(super) cluster: Cluster,
    /// Where clients send what is meant for each node.
    pub(super) front: NodeAddresses,
}

impl Nodes for Behind {
    fn addresses(&self) -> NodeAddresses {
        self.front.clone()
    }

    fn http(&self, node: usize) -> SocketAddr {
        self.cluster.http(node)
    }

    fn name(&self, node: usize) -> String {
        self.cluster.name(node)
    }

    fn running(&self) -> Vec<usize> {
        self.cluster.running()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        self.cluster.kill(node)
    }

    fn stop(&mut self, node: usize) -> Result<()> {
        self.cluster.stop(node)
    }

    fn start_node(&mut self, node: usize) -> Result<()> {
        self.cluster.start_node(node)
    }

    fn operate(&self, node: usize, command: &[&str]) -> Result<String> {
        self.cluster.operate(node, command)
    }

    fn logs(&self) -> String {
        self.cluster.logs()
    }
}
