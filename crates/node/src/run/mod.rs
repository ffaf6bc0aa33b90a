//! `replica-node run`: a normal service that embeds `replica`. Also `check`, which validates a
//! configuration, and `health`, which checks a running node.

mod app;
mod check;
mod health;
mod log;
mod move_keys;
mod open_files;
mod resp;
mod source;
mod stop;

use std::net::SocketAddr;
use std::process::ExitCode;

use replica::config::RespAddress;
use replica::{Config, Replica, shutdown_signal_with};
use tokio::runtime::Builder;

use crate::cli::RunArgs;
use crate::{Result, error_lines, print_line, runtime};
use app::App;
pub(crate) use app::HTTP_PORT;
pub(crate) use check::check;
pub(crate) use health::health;
pub(crate) use move_keys::{MoveBackArgs, MoveInArgs, move_back, move_in};
use resp::RespPort;
use source::Loaded;
pub(crate) use source::Source;

/// `run`
pub(crate) fn run(args: &RunArgs) -> Result<ExitCode> {
    let log = log::Log::start(args.log);
    Ok(run_to_end(args).unwrap_or_else(|failure| {
        log.print(&error_lines(&*failure));
        ExitCode::FAILURE
    }))
}

fn run_to_end(args: &RunArgs) -> Result<ExitCode> {
    if args.end_with_stdin {
        stop::end_with_stdin();
    }
    let source = Source::of(args.config.path.as_deref());
    let loaded = source.load()?;
    let app = App::read(&loaded.config)?;
    open_files::raise_limit();
    let runtime = runtime(threads_for(&loaded.config))?;
    let ended = runtime.block_on(run_node(source, loaded, &app));
    // Dropping it would wait for a name server that does not answer.
    runtime.shutdown_background();
    ended
}

/// A node with a Redis port shares the cores with its application. Its tasks are so short that
/// waking another thread costs more than running them, so it has one thread unless told otherwise.
fn threads_for(config: &Config) -> Builder {
    if config.resp().listen.is_some() && std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        Builder::new_current_thread()
    } else {
        Builder::new_multi_thread()
    }
}

async fn run_node(source: Source<'_>, loaded: Loaded, app: &App) -> Result<ExitCode> {
    let signalled = Box::pin(shutdown_signal_with(log::finish));
    let Loaded { config, is_alone } = loaded;
    let program = app.program(&config);
    let config = config.for_program(program);
    // First, so that nothing must be undone if a port is in use.
    let port = RespPort::bind(source, &config, is_alone)?;
    let listener = app.listen().await.map_err(|error| app.cannot_listen(source, &error))?;
    let http = listener.local_addr()?;
    let replica = if is_alone {
        tracing::warn!(
            "this node runs alone; to share its sessions, set REPLICA__CLUSTER__SECRET, \
             REPLICA__CLUSTER__SEEDS and REPLICA__PERSISTENCE__DIR"
        );
        Replica::start_alone(config).await?
    } else {
        Replica::start(config).await?
    };
    tracing::info!("{} serves http://{http}/", replica.name());
    let resp = port.as_ref().map(|port| port.address().clone());
    let ready = tokio::spawn(print_when_ready(replica.clone(), http, resp));
    let is_open = app.is_open(replica.config());
    match port {
        Some(port) => port.serve(&replica, listener, is_open, signalled).await?,
        None => service::serve(replica.clone(), listener, is_open, signalled).await?,
    }
    ready.abort();
    stop::flushed(&replica).await;
    replica.stop().await?;
    Ok(ExitCode::SUCCESS)
}

async fn print_when_ready(replica: Replica, http: SocketAddr, resp: Option<RespAddress>) {
    replica.ready().await;
    let (quic, name) = (replica.local_addr(), replica.name());
    let resp = resp.map(|address| format!(" resp={address}")).unwrap_or_default();
    let line = format!("ready http={http} quic={quic} name={name}{resp}");
    // Standard output may be stuck too.
    tokio::task::spawn_blocking(move || print_line(&line));
}
