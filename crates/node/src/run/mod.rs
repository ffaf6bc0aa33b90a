//! `replica-node run`: a normal service that embeds `replica`. Also `check`, which validates a
//! configuration, and `health`, which checks a running node.

mod app;
mod log;
mod stop;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use axum::http::StatusCode;
use replica::config::ConfigError;
use replica::{Config, Replica, StartError, StopError, shutdown_signal};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use transport::RevocationFileError;

use crate::cli::{HealthArgs, RunArgs};
use crate::client::{self, ClientError};
use crate::print_line;
use app::App;
pub(crate) use app::HTTP_PORT;

/// Timeout of `health`. Container runtimes wait longer by default.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node did not start, or did not end properly.
#[derive(Debug, Error)]
pub(crate) enum RunError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(
        "{}: app.http = \"{http}\": {source}; choose another address or port, or stop the program \
         that uses it",
        file.display()
    )]
    Http { file: PathBuf, http: SocketAddr, source: io::Error },
    #[error("{}: tls.revoked: {source}", file.display())]
    Revoked { file: PathBuf, source: RevocationFileError },
    #[error("cannot start: {0}")]
    Runtime(io::Error),
    #[error("the HTTP server failed: {0}")]
    Serve(io::Error),
    #[error("this node cannot continue: {0}")]
    Failed(String),
    #[error(transparent)]
    Stop(#[from] StopError),
    #[error("{http} {source}")]
    Health { http: SocketAddr, source: ClientError },
}

/// `run`
pub(crate) fn run(args: &RunArgs) -> Result<ExitCode, RunError> {
    if args.end_with_stdin {
        stop::end_with_stdin();
    }
    let config = Config::load(&args.config.path)?;
    let app: App = config.app()?;
    log::start(args.log);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(RunError::Runtime)?;
    let ended = runtime.block_on(run_node(&args.config.path, config, &app));
    // Dropping it would wait for a name server that does not answer.
    runtime.shutdown_background();
    ended
}

async fn run_node(file: &Path, config: Config, app: &App) -> Result<ExitCode, RunError> {
    let signalled = shutdown_signal();
    // First, so that nothing must be undone if the port is in use.
    let (listener, http) = listen(file, app).await?;
    let replica = Replica::start(config).await?;
    tracing::info!("{} serves http://{http}/", replica.name());
    let (closing, closed) = oneshot::channel();
    let drained = replica.drain_on(signalled);
    let shutdown = Box::pin(async {
        drained.await;
        let _ = closing.send(());
    });
    let server = service::serve(replica.clone(), listener, app.is_open(), shutdown);
    let ready = tokio::spawn(print_when_ready(replica.clone(), http));
    tokio::select! {
        served = server => served.map_err(RunError::Serve)?,
        reason = replica.failed() => return Err(RunError::Failed(reason)),
        () = stop::overdue(closed) => {}
    }
    ready.abort();
    stop::flushed(&replica).await;
    replica.stop().await?;
    Ok(ExitCode::SUCCESS)
}

async fn listen(file: &Path, app: &App) -> Result<(TcpListener, SocketAddr), RunError> {
    let failed = |source| RunError::Http { file: file.to_owned(), http: app.http, source };
    let listener = TcpListener::bind(app.http).await.map_err(failed)?;
    let http = listener.local_addr().map_err(failed)?;
    Ok((listener, http))
}

async fn print_when_ready(replica: Replica, http: SocketAddr) {
    replica.ready().await;
    let (quic, name) = (replica.local_addr(), replica.name());
    print_line(&format!("ready http={http} quic={quic} name={name}"));
}

/// `check`
pub(crate) fn check(file: &Path) -> Result<ExitCode, RunError> {
    let config = Config::load(file)?;
    let app: App = config.app()?;
    let identity = config.identity()?;
    config.token_keys()?;
    if let Some(list) = config.revocation().given {
        let failed = |source| RunError::Revoked { file: file.to_owned(), source };
        identity.check_revocations(&list).map_err(failed)?;
    }
    let cluster = config.cluster();
    let others: Vec<String> = if cluster.is_fixed() {
        cluster.members.iter().map(|(name, address)| format!("{name} at {address}")).collect()
    } else {
        cluster.seeds.iter().map(ToString::to_string).collect()
    };
    let (label, others) = match others.is_empty() {
        true => ("alone  ", "until others join".to_owned()),
        false => (if cluster.is_fixed() { "members" } else { "seeds  " }, others.join(", ")),
    };
    print_line(&format!(
        "{} is valid: node {} of the cluster {}\n  {label}  {others}\n  listens  {} (QUIC, UDP), \
         {} (HTTP)",
        file.display(),
        identity.name(),
        cluster.name,
        config.node().listen,
        app.http,
    ));
    Ok(ExitCode::SUCCESS)
}

/// `health`
pub(crate) fn health(args: &HealthArgs) -> Result<ExitCode, RunError> {
    let http = match args.http {
        Some(http) => http,
        None => Config::load(&args.config)?.app::<App>()?.http,
    };
    let http = client::reachable(http);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let asked = client::get(http, "/health", HEALTH_TIMEOUT);
    let answer = runtime.map_err(RunError::Runtime)?.block_on(asked);
    let answer = answer.map_err(|source| RunError::Health { http, source })?;
    print_line(String::from_utf8_lossy(answer.body()).trim_end());
    let is_healthy = answer.status() == StatusCode::OK;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
