//! `replica-node run`: a normal service that embeds `replica`. Also `check`, which validates a
//! configuration, and `health`, which checks a running node.

mod app;
mod check;
mod log;
mod source;
mod stop;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use axum::http::StatusCode;
use replica::{Config, Replica, shutdown_signal};
use tokio::net::TcpListener;
use tokio::runtime::Builder;

use crate::cli::{HealthArgs, RunArgs};
use crate::{Result, client, print_line, runtime};
use app::App;
pub(crate) use app::HTTP_PORT;
pub(crate) use check::check;
use source::Source;

/// Timeout of `health`. Container runtimes wait longer by default.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// `run`
pub(crate) fn run(args: &RunArgs) -> Result<ExitCode> {
    if args.end_with_stdin {
        stop::end_with_stdin();
    }
    let source = Source::of(args.config.path.as_deref());
    let config = source.load()?;
    let app: App = config.app()?;
    log::start(args.log);
    let runtime = runtime(Builder::new_multi_thread())?;
    let ended = runtime.block_on(run_node(source, config, &app));
    // Dropping it would wait for a name server that does not answer.
    runtime.shutdown_background();
    ended
}

async fn run_node(source: Source<'_>, config: Config, app: &App) -> Result<ExitCode> {
    let signalled = shutdown_signal();
    // First, so that nothing must be undone if the port is in use.
    let listener = TcpListener::bind(app.http).await;
    let listener = listener.map_err(|error| app.cannot_listen(source, &error))?;
    let http = listener.local_addr()?;
    let replica = Replica::start(config).await?;
    tracing::info!("{} serves http://{http}/", replica.name());
    let ready = tokio::spawn(print_when_ready(replica.clone(), http));
    service::serve(replica.clone(), listener, app.is_open(), Box::pin(signalled)).await?;
    ready.abort();
    stop::flushed(&replica).await;
    replica.stop().await?;
    Ok(ExitCode::SUCCESS)
}

async fn print_when_ready(replica: Replica, http: SocketAddr) {
    replica.ready().await;
    let (quic, name) = (replica.local_addr(), replica.name());
    print_line(&format!("ready http={http} quic={quic} name={name}"));
}

/// `health`
pub(crate) fn health(args: &HealthArgs) -> Result<ExitCode> {
    let http = match args.http {
        Some(http) => http,
        None => Source::of(args.config.as_deref()).load()?.app::<App>()?.http,
    };
    let http = client::reachable(http);
    let asked = client::get(http, "/health", HEALTH_TIMEOUT);
    let answer = runtime(Builder::new_current_thread())?.block_on(asked);
    let answer = answer.map_err(|error| format!("{http} {error}"))?;
    print_line(String::from_utf8_lossy(answer.body()).trim_end());
    let is_healthy = answer.status() == StatusCode::OK;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
