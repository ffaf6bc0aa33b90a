//! `replica-node health`: finds the HTTP port of a running node, and asks for its `/health`.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::header::CACHE_CONTROL;
use axum::http::{Response, StatusCode};
use tokio::runtime::Builder;

use super::app::{App, default_http};
use super::source::Source;
use crate::cli::HealthArgs;
use crate::{Result, client, print_line, runtime};

/// Container runtimes wait longer by default.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn health(args: &HealthArgs) -> Result<ExitCode> {
    let source = Source::of(args.config.as_deref());
    let http = match args.http {
        Some(http) => Some(http),
        None => App::find_http(source)?,
    };
    let runtime = runtime(Builder::new_current_thread())?;
    let answer = match http {
        Some(http) => runtime.block_on(ask(client::reachable(http)))?,
        None => {
            // Variables that configure a whole node without a Redis port say whose the second port is.
            let is_embedded = source.load().is_ok();
            runtime.block_on(guess(default_http(true), default_http(false), is_embedded))?
        }
    };
    print_line(String::from_utf8_lossy(answer.body()).trim_end());
    let is_healthy = answer.status() == StatusCode::OK;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn ask(http: SocketAddr) -> Result<Response<Bytes>> {
    let answer = client::get(http, "/health", TIMEOUT).await;
    Ok(answer.map_err(|error| format!("{http} {error}"))?)
}

/// Asks the port of a sidecar, and if that is closed, the port of a service that embeds its node.
/// The application of a sidecar that has died may answer there, so the answer must look like ours.
async fn guess(
    sidecar: SocketAddr,
    service: SocketAddr,
    is_embedded: bool,
) -> Result<Response<Bytes>> {
    match client::get(sidecar, "/health", TIMEOUT).await {
        Err(error) if error.is_unsent() => {}
        answer => return Ok(answer.map_err(|error| format!("{sidecar} {error}"))?),
    }
    match ask(service).await {
        Ok(answer) if is_embedded || is_from_node(&answer) => Ok(answer),
        Ok(_) | Err(_) => {
            Err(format!("no node answers at {sidecar} or {service}; pass --http or --config")
                .into())
        }
    }
}

fn is_from_node(answer: &Response<Bytes>) -> bool {
    let states = ["ok", "starting", "unhealthy", "draining"];
    answer.headers().get(CACHE_CONTROL).is_some_and(|value| value == "no-store")
        && states.iter().any(|state| answer.body().starts_with(state.as_bytes()))
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use replica::Replica;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    async fn serve(routes: Router) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, routes).into_future());
        address
    }

    #[tokio::test]
    async fn a_guess_finds_a_node_at_either_port_and_takes_no_application_for_one() {
        let replica = Replica::local().await.unwrap();
        let node = serve(replica.health_routes()).await;
        let application = serve(Router::new().route("/health", get(async || "ok, app"))).await;
        let unused = TcpSocket::new_v4().unwrap();
        unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let closed = unused.local_addr().unwrap();

        assert_eq!(guess(node, application, false).await.unwrap().body(), "ok");
        assert_eq!(guess(closed, node, false).await.unwrap().body(), "ok");
        let error = guess(closed, application, false).await.unwrap_err();
        assert!(error.to_string().starts_with("no node answers"), "{error}");
        assert_eq!(guess(closed, application, true).await.unwrap().body(), "ok, app");
    }
}
