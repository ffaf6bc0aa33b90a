//! Serves an application until the process is asked to stop, and then stops the node cleanly.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, StatusCode, Version};
use axum::response::Response;
use axum::serve::IncomingStream;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tower::{ServiceExt as _, service_fn};

use super::connection::Socket;
use super::event_stream;
use super::health::Probes;
use super::listener::ConnectionListener;
use crate::error::ServeError;
use crate::replica::Replica;
use crate::signal::shutdown_signal;

/// How long open requests may take during the shutdown. Downloads may never end.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(15);

impl Replica {
    /// Serves `app` until Ctrl-C, SIGTERM or an operator stops it, and then hands this node's
    /// sessions over. Use it in place of `axum::serve`.
    ///
    /// ```no_run
    /// use axum::{Router, routing::get};
    /// use replica::{Config, Replica, SessionLayer};
    ///
    /// #[tokio::main]
    /// async fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///     let replica = Replica::start(Config::from_env()?).await?;
    ///     let app = Router::new().route("/", get("Hello")).layer(SessionLayer::new(&replica));
    ///     let listener = tokio::net::TcpListener::bind("0.0.0.0:8080").await?;
    ///     Ok(replica.serve(listener, app).await?)
    /// }
    /// ```
    ///
    /// It adds the [health routes](Self::health_routes), and passes every other path to `app` and
    /// its layers. At the shutdown, it drains like [`drain_on`](Self::drain_on), ends all event
    /// streams, waits at most 15 s for other open requests, and [stops](Self::stop) the node.
    ///
    /// If `app` has its own `/health`, that one answers; see
    /// [`health_routes_at`](Self::health_routes_at). [`/live`](Self::live_routes_at) is served too,
    /// unless `app` has that route, or a wildcard or fallback that answers it with another status
    /// than 4xx. Handlers can take `ConnectInfo<SocketAddr>`, the address of the client.
    ///
    /// If the handler of a WebSocket has asked for the session or its user, the connection is
    /// closed when that session ends, on any node, and at the shutdown. A sign-in or `renew` ends a
    /// session too. Messages do not prolong it; [`Session::save`](crate::Session::save) does. This
    /// needs HTTP/1.1, and a session that exists at the upgrade.
    ///
    /// A second signal ends the process at once, and the last writes may be lost; see
    /// [`shutdown_signal`].
    ///
    /// # Errors
    /// [`ServeError`]. End the process in any case.
    ///
    /// # Panics
    /// The process cannot listen for signals.
    pub async fn serve(&self, listener: TcpListener, app: Router) -> Result<(), ServeError> {
        self.serve_until(shutdown_signal(), listener, app).await
    }

    /// The part of [`serve`](Self::serve) that handles HTTP, for a program that has its own
    /// `signal`, or work to do before it calls [`stop`](Self::stop). It adds no route to `app`.
    ///
    /// # Errors
    /// [`ServeError`]. End the process in any case.
    pub async fn serve_requests(
        &self,
        signal: impl Future<Output = ()> + Send + 'static,
        listener: TcpListener,
        app: Router,
    ) -> Result<(), ServeError> {
        // This builds the routes now instead of in each request.
        let app = app.with_state(());
        Site { replica: self.clone(), app, probes: None }.serve(signal, listener).await
    }

    /// Runs your own `server`, whose graceful shutdown waits for [`drain_on`](Self::drain_on), and
    /// then [stops](Self::stop) the node. As under [`serve`](Self::serve), open requests get at most
    /// 15 s after the drain, so that no client can prevent the handover.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let app = axum::Router::new();
    /// # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    /// # let shutdown_signal = || async {};
    /// let server = axum::serve(listener, replica.health_routes().merge(app))
    ///     .with_graceful_shutdown(replica.drain_on(shutdown_signal()));
    /// replica.stop_after(server).await?;
    /// assert!(!replica.health().is_ready());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ServeError`]. End the process in any case.
    pub async fn stop_after(
        &self,
        server: impl IntoFuture<Output = io::Result<()>>,
    ) -> Result<(), ServeError> {
        self.run_server(server, REQUESTS_TIMEOUT).await?;
        Ok(self.stop().await?)
    }

    async fn run_server(
        &self,
        server: impl IntoFuture<Output = io::Result<()>>,
        requests_timeout: Duration,
    ) -> Result<(), ServeError> {
        let overdue = async {
            self.drained().await;
            tokio::time::sleep(requests_timeout).await;
            tracing::warn!("closing requests that are still open after {requests_timeout:?}");
        };
        tokio::select! {
            served = server => Ok(served?),
            reason = self.failed() => Err(ServeError::Failed(reason)),
            () = overdue => Ok(()),
        }
    }

    /// Completes when [`drain_on`](Self::drain_on) has.
    pub(super) async fn drained(&self) {
        // The sender lives as long as this handle.
        let _ = self.shared.is_drained.subscribe().wait_for(|is_drained| *is_drained).await;
    }

    async fn serve_until(
        &self,
        signal: impl Future<Output = ()> + Send + 'static,
        listener: TcpListener,
        app: Router,
    ) -> Result<(), ServeError> {
        let app = app.with_state(());
        let probes = Some(Probes::new(self, &app).await);
        Site { replica: self.clone(), app, probes }.serve(signal, listener).await?;
        Ok(self.stop().await?)
    }
}

/// An application and its node.
#[derive(Clone)]
struct Site {
    replica: Replica,
    app: Router,
    /// `None` if the application answers all paths.
    probes: Option<Probes>,
}

impl Site {
    async fn serve(
        self,
        signal: impl Future<Output = ()> + Send + 'static,
        listener: TcpListener,
    ) -> Result<(), ServeError> {
        let (listener, port) = ConnectionListener::new(listener)?;
        let (closing, closed) = watch::channel(false);
        let replica = self.replica.clone();
        let drained = replica.drain_on(signal);
        let connect = service_fn(move |incoming: IncomingStream<'_, ConnectionListener>| {
            let client = Arc::new(Client {
                site: self.clone(),
                address: *incoming.remote_addr(),
                socket: incoming.io().socket.clone(),
                closed: closed.clone(),
            });
            ready(Ok(service_fn(move |request| client.clone().answer(request))))
        });
        let server = axum::serve(listener, connect).with_graceful_shutdown(async move {
            drained.await;
            port.close().await;
            closing.send_replace(true);
        });
        replica.run_server(server, REQUESTS_TIMEOUT).await
    }
}

/// What the requests of one connection share.
struct Client {
    site: Site,
    address: SocketAddr,
    socket: Arc<Socket>,
    /// True once the port is closed.
    closed: watch::Receiver<bool>,
}

impl Client {
    async fn answer(self: Arc<Self>, mut request: Request) -> Result<Response, Infallible> {
        let Site { replica, app, probes } = &self.site;
        let is_http_1 = request.version() <= Version::HTTP_11;
        request.extensions_mut().insert(ConnectInfo(self.address));
        let Ok(mut response) = match probes {
            Some(probes) if Probes::covers(&request) => Ok(probes.answer(request).await),
            Some(_) | None => app.clone().oneshot(request).await,
        };
        let is_draining = replica.shared.is_draining.load(Ordering::Relaxed);
        if is_draining && is_http_1 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            // Otherwise the shutdown may close the connection just as the next request is sent.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        self.socket.close_with_session(&mut response, &self.closed);
        Ok(event_stream::end_with(response, || {
            let mut closed = self.closed.clone();
            async move {
                let _ = closed.wait_for(|closed| *closed).await;
            }
        }))
    }
}

#[cfg(feature = "testing")]
#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::header::CONTENT_TYPE;
    use axum::routing::get;
    use futures_util::stream;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::oneshot;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::{AuthUser, Session, SessionLayer};

    /// Serves `app` until the sender is used or dropped.
    async fn serve(
        replica: Replica,
        app: Router,
    ) -> (SocketAddr, oneshot::Sender<()>, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel();
        let stopped = async { stopped.await.unwrap_or_default() };
        let served = async move { replica.serve_until(stopped, listener, app).await.unwrap() };
        (address, stop, tokio::spawn(served))
    }

    #[tokio::test]
    async fn an_open_event_stream_does_not_delay_the_shutdown() {
        let no_events = || Body::from_stream(stream::pending::<std::io::Result<String>>());
        let events = async move || ([(CONTENT_TYPE, "text/event-stream")], no_events());
        let app = Router::new().route("/events", get(events));
        let (address, stop, served) = serve(Replica::local().await.unwrap(), app).await;
        let visit = async {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
            let mut head = [0; 12];
            stream.read_exact(&mut head).await.unwrap();
            assert_eq!(&head, b"HTTP/1.1 200");
            stop.send(()).unwrap();
            let mut rest = Vec::new();
            stream.read_to_end(&mut rest).await.unwrap();
            assert!(rest.ends_with(b"\r\n0\r\n\r\n"), "the stream ends properly");
            served.await.unwrap();
        };
        tokio::time::timeout(REQUESTS_TIMEOUT, visit).await.unwrap();
    }

    /// Starts a server as the guide does, and a client that reads an endless response.
    async fn own_server(
        replica: &Replica,
        content_type: &'static str,
        signal: oneshot::Receiver<()>,
    ) -> (JoinHandle<io::Result<()>>, TcpStream) {
        let endless = || Body::from_stream(stream::pending::<io::Result<String>>());
        let page = async move || ([(CONTENT_TYPE, content_type)], endless());
        let app = Router::new().route("/", get(page)).layer(SessionLayer::new(replica));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let drained = replica.drain_on(async { signal.await.unwrap() });
        let server = axum::serve(listener, app).with_graceful_shutdown(drained);
        let server = tokio::spawn(server.into_future());
        client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        client.read_u8().await.unwrap();
        (server, client)
    }

    #[tokio::test]
    async fn stop_after_ends_an_open_event_stream_and_stops_the_node() {
        let replica = Replica::local().await.unwrap();
        let (stop, signal) = oneshot::channel();
        let (server, mut client) = own_server(&replica, "text/event-stream", signal).await;
        stop.send(()).unwrap();
        let mut has_returned = false;
        let server = async {
            let served = server.await.unwrap();
            has_returned = true;
            served
        };
        replica.stop_after(server).await.unwrap();
        assert!(has_returned, "the server was abandoned");
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
        assert!(rest.ends_with(b"\r\n0\r\n\r\n"), "the stream ends properly");
        let session = replica.new_session();
        session.sign_in("ada").unwrap();
        assert!(session.save().await.is_err(), "the node still runs");
    }

    #[tokio::test]
    async fn an_endless_download_is_abandoned_but_only_after_the_drain() {
        let replica = Replica::local().await.unwrap();
        let (stop, signal) = oneshot::channel();
        let (server, _client) = own_server(&replica, "video/mp4", signal).await;
        let run = replica.run_server(async { server.await.unwrap() }, Duration::ZERO);
        tokio::pin!(run);
        let early = tokio::time::timeout(Duration::from_millis(20), &mut run).await;
        assert!(early.is_err(), "nobody has asked the server to stop");
        stop.send(()).unwrap();
        tokio::time::timeout(REQUESTS_TIMEOUT, run).await.unwrap().unwrap();
    }

    /// Serves `app` for one request. Returns the response and the address of the client.
    async fn ask(app: impl FnOnce(&Replica) -> Router, path: &str) -> (String, SocketAddr) {
        let replica = Replica::local().await.unwrap();
        replica.ready().await;
        let app = app(&replica);
        let (address, _stop, _) = serve(replica, app).await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        (response, stream.local_addr().unwrap())
    }

    #[tokio::test]
    async fn a_handler_learns_the_address_of_its_client() {
        let client = async |ConnectInfo(client): ConnectInfo<SocketAddr>| client.to_string();
        let (response, client) = ask(|_| Router::new().route("/", get(client)), "/").await;
        assert!(response.ends_with(&client.to_string()), "{response}");
    }

    #[tokio::test]
    async fn an_application_can_have_its_own_health_route() {
        let own = async || "own";
        for (app, path, body) in [
            (Router::new().route("/health", get(own)), "/health", "own"),
            (Router::new().route("/health", get(own)), "/ready", "ok"),
            (Router::new().nest("/health", Router::new().route("/", get(own))), "/health", "own"),
            (Router::new().route("/health", axum::routing::post(own)), "/health", "ok"),
            (Router::new().route("/{page}", get(own)), "/health", "ok"),
            (Router::new().fallback(own), "/health", "ok"),
        ] {
            let (response, _) = ask(|node| app.merge(node.health_routes_at("/ready")), path).await;
            assert!(response.ends_with(&format!("\r\n\r\n{body}")), "{path}: {response}");
        }
    }

    #[tokio::test]
    async fn the_node_answers_live_unless_the_application_does() {
        let own = async || "own";
        let refuse = async || (StatusCode::UNAUTHORIZED, "refused");
        for (app, body) in [
            (Router::new(), "ok"),
            (Router::new().route("/live", get(own)), "own"),
            (Router::new().route("/live", get(refuse)), "refused"),
            (Router::new().route("/live", axum::routing::post(own)), "ok"),
            (Router::new().route("/{page}", get(own)), "own"),
            (Router::new().fallback(own), "own"),
            (Router::new().fallback(refuse), "ok"),
        ] {
            let (response, _) = ask(|_| app, "/live").await;
            assert!(response.ends_with(&format!("\r\n\r\n{body}")), "{body}: {response}");
        }
    }

    /// The system has queued these connections, and the server has seen none of them.
    #[tokio::test]
    async fn requests_that_arrive_just_before_the_port_closes_are_answered() {
        let replica = Replica::local().await.unwrap();
        replica.ready().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut clients = Vec::new();
        for _ in 0..100 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET /live HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
            clients.push(stream);
        }
        let _silent = TcpStream::connect(address).await.unwrap();
        replica.serve_until(ready(()), listener, Router::new()).await.unwrap();
        for mut stream in clients {
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        }
    }

    /// Upgrades the connection, as a WebSocket does, and echoes two bytes. It ignores its session.
    async fn echo(_: AuthUser, request: Request) -> StatusCode {
        tokio::spawn(async move {
            let socket = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
            let (reader, mut writer) = tokio::io::split(socket);
            tokio::io::copy(&mut reader.take(2), &mut writer).await
        });
        StatusCode::SWITCHING_PROTOCOLS
    }

    /// Signs in on `node`, and upgrades a connection to `address` with that session.
    async fn upgraded(node: &Replica, address: SocketAddr) -> (Session, TcpStream) {
        let session = node.new_session();
        session.sign_in("ada").unwrap();
        session.save().await.unwrap();
        let (name, id) = (&node.cookie().name, session.id().unwrap().to_cookie());
        let request = format!(
            "GET / HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
             Cookie: {name}={id}\r\n\r\n"
        );
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 101"));
        stream.write_u8(1).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
        (session, stream)
    }

    #[tokio::test]
    async fn a_logout_on_another_node_closes_only_the_websocket_of_its_session() {
        let [here, there] = crate::testing::cluster().await.unwrap();
        let app = Router::new().route("/", get(echo)).layer(SessionLayer::new(&here));
        let (address, stop, _) = serve(here, app).await;
        let visit = async {
            let (session, mut closed) = upgraded(&there, address).await;
            let (_, mut open) = upgraded(&there, address).await;
            session.sign_out();
            session.save().await.unwrap();
            assert!(closed.read_u8().await.is_err());
            open.write_u8(2).await.unwrap();
            assert_eq!(open.read_u8().await.unwrap(), 2);
            assert!(open.read_u8().await.is_err(), "a handler can still close its connection");
            let (_, mut last) = upgraded(&there, address).await;
            stop.send(()).unwrap();
            assert!(last.read_u8().await.is_err(), "the shutdown closes the others");
        };
        tokio::time::timeout(REQUESTS_TIMEOUT, visit).await.unwrap();
    }
}
