//! Opens the Redis port of a node, and closes it after the drain.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;

use migration::Upstream;
use replica::config::RespAddress;
use replica::{Config, Replica};
use resp_server::{Listener, Server};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::source::Source;
use crate::{Result, runtime};

/// A port that is bound, and not served yet.
pub(super) struct RespPort {
    listener: Listener,
    password: Option<String>,
    upstream: Option<Upstream>,
    /// The node runs alone, so its operators have no other way in.
    admits_operators: bool,
}

impl RespPort {
    /// `None` without `resp.listen`.
    pub(super) fn bind(
        source: Source<'_>,
        config: &Config,
        is_alone: bool,
    ) -> Result<Option<Self>> {
        let Some(address) = &config.resp().listen else { return Ok(None) };
        let password = check_settings(source, config)?;
        let upstream = upstream(source, config)?;
        let listener = Listener::bind(address);
        let listener = listener.map_err(|error| cannot_listen(source, address, &error))?;
        Ok(Some(Self { listener, password, upstream, admits_operators: is_alone }))
    }

    pub(super) fn address(&self) -> &RespAddress {
        self.listener.address()
    }

    /// Serves both ports until the node has drained after `signal`. The application still has
    /// requests during the drain, so the Redis port closes last.
    pub(super) async fn serve(
        self,
        replica: &Replica,
        http: TcpListener,
        is_open: bool,
        signal: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> Result<()> {
        let address = self.address().clone();
        let server = Server::start_with(replica, self.password.as_deref(), self.upstream)?;
        if self.admits_operators {
            server.admit_operators();
        }
        let (name, threads) = (replica.name(), Handle::current().metrics().num_workers());
        tracing::info!("{name} serves Redis clients on {address}; threads: {threads}");
        let (stop, stopped) = oneshot::channel();
        let stopped = Box::pin(async { stopped.await.unwrap_or_default() });
        let port = tokio::spawn(server.clone().serve(self.listener, stopped));
        let problem = Arc::new({
            let server = server.clone();
            move || server.problem()
        });
        let metrics = Arc::new(move || server.metrics());
        let served =
            service::serve_sidecar(replica.clone(), http, is_open, metrics, problem, signal).await;
        // The task may have ended with a panic, which the next line reports.
        let _ = stop.send(());
        port.await?;
        Ok(served?)
    }
}

/// For `check`: tries what a start needs. Returns a warning if the address is in use.
pub(super) fn check(source: Source<'_>, config: &Config) -> Result<Option<String>> {
    let Some(address) = &config.resp().listen else { return Ok(None) };
    check_settings(source, config)?;
    let runtime = runtime(Builder::new_current_thread())?;
    if let Some(upstream) = upstream(source, config)? {
        runtime.block_on(upstream.check()).map_err(|problem| format!("{source}: {problem}"))?;
        if let Some(warning) = runtime.block_on(upstream.warning()) {
            eprintln!("warning: {warning}");
        }
    }
    match runtime.block_on(async { Listener::bind(address).map(drop) }) {
        Ok(()) => Ok(None),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            Ok(Some(format!("{address} is in use")))
        }
        Err(error) => Err(cannot_listen(source, address, &error).into()),
    }
}

/// Returns the password.
fn check_settings(source: Source<'_>, config: &Config) -> Result<Option<String>> {
    if config.session().max_per_user.is_some() {
        let remedy = "remove it, because the Redis port stores each key as a user";
        return Err(format!(
            "{source}: session.max_per_user cannot be combined with resp.listen; {remedy}"
        )
        .into());
    }
    Ok(config.resp_password()?)
}

fn upstream(source: Source<'_>, config: &Config) -> Result<Option<Upstream>> {
    // For `rediss://`.
    transport::install_default_provider();
    Ok(Upstream::from_config(config).map_err(|problem| format!("{source}: {problem}"))?)
}

fn cannot_listen(source: Source<'_>, address: &RespAddress, error: &io::Error) -> String {
    format!(
        "{source}: resp.listen = {:?}: {error}; choose another address, or stop the program that \
         uses it",
        address.to_string()
    )
}
