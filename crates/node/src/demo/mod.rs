//! `replica-node demo`: a temporary cluster on this machine, with a web page.
//!
//! ```text
//!  browser ──► serve ─┬─ page and buttons ──► fleet ──► processes n1, n2, n3 …
//!                     └─ /shop/… ──► balancer ──► one of the nodes
//!                                               watch ──► status of each node
//! ```
//!
//! Every node is a separate process of this program: `run` with a certificate and a configuration
//! from `cert`. The demo knows only the `/status.json` of each node.

mod balancer;
mod fleet;
mod journal;
mod node;
mod page;
mod serve;
mod setup;
mod system;
mod token;
mod watch;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::runtime::Builder;

use crate::cli::DemoArgs;
use crate::{Result, print_line, runtime};
use fleet::Fleet;
use setup::Setup;
use system::StopSignals;

/// Default port of the page, if it is free.
const PAGE_PORT: u16 = 8080;

/// How long the nodes may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the demo until a signal ends it.
///
/// # Errors
/// Returns an error if the demo cannot start.
pub(crate) fn demo(args: &DemoArgs) -> Result<ExitCode> {
    runtime(Builder::new_multi_thread())?.block_on(run(args))
}

async fn run(args: &DemoArgs) -> Result<ExitCode> {
    let cannot_start = |error| format!("cannot start processes: {error}");
    // First, so that no signal is missed while the nodes start.
    let mut signals = StopSignals::listen().map_err(cannot_start)?;
    let listener = listen(args.http).await?;
    let page = listener.local_addr()?;
    let setup = Setup::make(args)?;
    let fleet = Arc::new(Fleet::start(&setup).map_err(cannot_start)?);
    print_welcome(args, page);
    tokio::select! {
        result = serve::serve(listener, page, Arc::clone(&fleet)) => result?,
        () = watch::watch(&fleet) => {}
        () = signals.recv() => {}
    }
    print_line("\nStopping the nodes …");
    tokio::select! {
        () = fleet.end(STOP_TIMEOUT) => print_line("All nodes have stopped."),
        () = signals.recv() => print_line("Stopped without waiting."),
    }
    Ok(ExitCode::SUCCESS)
}

async fn listen(asked: Option<u16>) -> Result<TcpListener> {
    let bind = |port: u16| TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let listener = match (asked, bind(asked.unwrap_or(PAGE_PORT)).await) {
        (_, Ok(listener)) => Ok(listener),
        (None, Err(_)) => bind(0).await.map_err(|error| no_free_port(&error)),
        (Some(port), Err(error)) => Err(format!(
            "--http {port}: cannot listen on 127.0.0.1:{port}: {error}; choose another --http"
        )),
    };
    Ok(listener?)
}

fn no_free_port(error: &io::Error) -> String {
    format!("cannot listen on 127.0.0.1: {error}; the demo needs free ports on loopback")
}

fn print_welcome(args: &DemoArgs, page: SocketAddr) {
    let nodes = args.nodes;
    let plural = if nodes == 1 { "" } else { "s" };
    print_line(&format!(
        "A cluster of {nodes} node{plural} on this machine, each in its own process.\n\n  \
         Open    http://{page}/\n  \
         Stop    Ctrl-C, or close this terminal\n\n\
         One button on the page kills the node that has just served you. You stay signed in.\n"
    ));
}
