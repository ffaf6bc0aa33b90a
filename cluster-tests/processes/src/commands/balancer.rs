//! The balancer of `compose.yaml`: forwards each connection to a node whose `/health` is 200.
//!
//! `balancer --listen 0.0.0.0:8080 n1:8080 n2:8080 n3:8080`

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;
use processes::addresses::NodeAddresses;
use processes::balancer::Balancer;
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

/// A node can have another address after a restart.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);

const NO_NODE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n\
    Connection: close\r\nContent-Length: 18\r\n\r\nno node is healthy";

/// Passes each connection to a node whose /health is 200.
#[derive(Parser)]
pub(super) struct Arguments {
    /// Address to listen on
    #[arg(long)]
    listen: SocketAddr,
    /// HTTP addresses of the nodes
    #[arg(required = true, value_name = "HOST:PORT")]
    nodes: Vec<String>,
}

#[tokio::main]
pub(super) async fn run(Arguments { listen, nodes }: Arguments) -> Result<ExitCode> {
    let listener = TcpListener::bind(listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {listen}"))?;
    let addresses = NodeAddresses::unknown(nodes.len());
    let balancer = Arc::new(Balancer::new(&addresses));
    let checked = Arc::clone(&balancer);
    std::thread::spawn(move || {
        checked.check_health_during(|| resolve_repeatedly(&addresses, &nodes));
    });
    for number in 0.. {
        let (client, _) = listener.accept().await?;
        tokio::spawn(forward(client, Arc::clone(&balancer), number));
    }
    Ok(ExitCode::SUCCESS)
}

/// Forwards a connection to the next healthy node that accepts it.
async fn forward(mut client: TcpStream, balancer: Arc<Balancer>, number: usize) {
    for attempt in number..number + balancer.addresses().node_count() {
        let address = balancer.addresses().of(balancer.choose(attempt, attempt));
        if let Ok(mut node) = TcpStream::connect(address).await {
            // Both sides notice an error independently.
            let _ = copy_bidirectional(&mut client, &mut node).await;
            return;
        }
    }
    let _ = client.write_all(NO_NODE).await;
}

fn resolve_repeatedly(addresses: &NodeAddresses, nodes: &[String]) {
    loop {
        for (node, name) in nodes.iter().enumerate() {
            let found = name.to_socket_addrs().ok().and_then(|mut found| found.next());
            // Connections to a node without an address are refused.
            addresses.set(node, found.unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 0).into()));
        }
        std::thread::sleep(RESOLVE_INTERVAL);
    }
}
