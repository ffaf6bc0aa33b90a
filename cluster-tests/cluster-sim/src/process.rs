//! A program that embeds a replica and serves the plain endpoints, on a machine of its own.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use replica::keyspace::Keyspace;
use replica::{Config, Replica};
use test_support::client::{Client, RequestError, Response};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tower::ServiceExt as _;
use virtual_os::Machine;

use crate::port::Port;
use crate::{pages, port_pages};

/// A caller notices within this time that the process has died.
const RESET_DELAY: Duration = Duration::from_millis(50);

type Call = Box<dyn FnOnce(App) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

/// The application that the nodes serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Site {
    #[default]
    Library,
    /// An application on the Redis port.
    Port,
}

/// What a call finds in the process.
#[derive(Clone)]
pub(crate) struct App {
    pub(crate) replica: Replica,
    router: Router,
    keyspace: Arc<OnceLock<Keyspace>>,
    port: Arc<OnceLock<Port>>,
}

impl App {
    /// The keys of the Redis port.
    pub(crate) fn keyspace(&self) -> &Keyspace {
        let start = || Keyspace::start(&self.replica, |_| false).expect("users have no limit");
        self.keyspace.get_or_init(start)
    }

    /// The whole port. A scenario uses either this or [`keyspace`](Self::keyspace).
    pub(crate) fn port(&self) -> Port {
        self.port.get_or_init(|| Port::start(&self.replica)).clone()
    }
}

pub(crate) struct Process {
    pub(crate) machine: &'static Machine,
    calls: mpsc::UnboundedSender<Call>,
    sigterm: Notify,
    has_sigterm: AtomicBool,
    has_ended: AtomicBool,
}

impl Process {
    pub(crate) fn start(machine: &'static Machine, config: Config, site: Site) -> Arc<Self> {
        let (calls, received) = mpsc::unbounded_channel();
        let process = Arc::new(Self {
            machine,
            calls,
            sigterm: Notify::new(),
            has_sigterm: false.into(),
            has_ended: false.into(),
        });
        let own = process.clone();
        machine.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            runtime
                .expect("it needs no resource")
                .block_on(own.clone().run(config, site, received));
            own.has_ended.store(true, Relaxed);
        });
        process
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    /// True if it has ended, or was told to.
    pub(crate) fn is_stopping(&self) -> bool {
        self.has_ended() || self.has_sigterm.load(Relaxed)
    }

    pub(crate) fn terminate(&self) {
        self.has_sigterm.store(true, Relaxed);
        self.sigterm.notify_one();
    }

    pub(crate) fn kill(&self) {
        self.machine.kill();
        self.has_ended.store(true, Relaxed);
    }

    /// Runs `call` as a task of the process.
    pub(crate) fn call<F: Future<Output: Send> + Send + 'static>(
        &self,
        timeout: Duration,
        call: impl FnOnce(App) -> F + Send + 'static,
    ) -> Result<F::Output, RequestError> {
        let (answer, answered) = std::sync::mpsc::sync_channel(1);
        let call: Call = Box::new(|app| Box::pin(async move { _ = answer.send(call(app).await) }));
        if self.has_ended() || self.calls.send(call).is_err() {
            return Err(RequestError::NotSent("connection refused".to_owned()));
        }
        let sent = Instant::now();
        while sent.elapsed() < timeout && !self.has_ended() {
            if let Ok(answer) = answered.recv_timeout(RESET_DELAY) {
                return Ok(answer);
            }
        }
        let reason = if self.has_ended() { "connection reset" } else { "timed out" };
        Err(RequestError::NoResponse(reason.to_owned()))
    }

    /// Sends a request through the session layer.
    pub(crate) fn get(&self, client: &mut Client, path: &str) -> Result<Response, RequestError> {
        let mut request = Request::get(path);
        if !client.jar.is_empty() {
            request = request.header("cookie", client.jar.header());
        }
        let request = request.body(Body::empty()).expect("the path and the cookies are valid");
        let response = self.call(client.timeout(), async |app| {
            let Ok(response) = app.router.oneshot(request).await;
            let (head, body) = response.into_parts();
            let body = to_bytes(body, usize::MAX).await.expect("the body is no stream");
            let body = String::from_utf8_lossy(&body).into_owned();
            Response { status: head.status.as_u16(), headers: head.headers, body }
        })?;
        response.set_cookies().for_each(|header| client.jar.apply(header));
        let Response { status, body, .. } = &response;
        let name = self.machine.name();
        tracing::debug!(target: "request", "{name} {path}: {status} {body} {:?}", response.ack());
        Ok(response)
    }

    async fn run(
        self: Arc<Self>,
        config: Config,
        site: Site,
        mut calls: mpsc::UnboundedReceiver<Call>,
    ) {
        let replica = Box::pin(Replica::start(config)).await.expect("the node starts");
        let mut app = App {
            replica: replica.clone(),
            router: Router::new(),
            keyspace: Arc::default(),
            port: Arc::default(),
        };
        app.router = match site {
            Site::Library => service::plain_routes(&replica).merge(pages::routes(&replica)),
            Site::Port => port_pages::routes(app.port()).merge(replica.health_routes()),
        };
        let mut drained = pin!(replica.drain_on(async move { self.sigterm.notified().await }));
        let mut failed = pin!(replica.failed());
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                call = calls.recv() => match call {
                    Some(call) => _ = running.spawn(call(app.clone())),
                    None => break,
                },
                Some(_) = running.join_next() => {}
                () = &mut drained, if !calls.is_closed() => calls.close(),
                reason = &mut failed => panic!("the node has failed: {reason}"),
            }
        }
        running.join_all().await;
        if let Err(error) = replica.stop().await {
            tracing::warn!("the stop was not clean: {error}");
        }
    }
}
