//! Whole requests, on three nodes that share one thread: from the router to the response, and until
//! all nodes have the write.
//!
//! Instructions are counted in the request and in the drivers that handle its frames. What QUIC
//! does depends on timers, so it counts only for allocations.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use anyhow::{Result, ensure};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::COOKIE;
use axum::routing::get;
use replica::testing::{Browser, cluster};
use replica::{Register, Replica, Session, SessionLayer};
use stats_alloc::INSTRUMENTED_SYSTEM;
use tokio::runtime::{Builder, Runtime};
use tower::Service as _;

use crate::calls::{counted, finished};

/// How often each request is counted. The instructions of the first include the warm-up.
pub(crate) const ROUNDS: usize = 61;

/// Rounds before the first one, so that the tables of every shard have grown.
const WARM_UP_ROUNDS: usize = 300;

/// Turns of the runtime after a request. In these, the last node gets the write and acknowledges it.
const SETTLE_TURNS: usize = 12;

/// The name and the path of each request.
pub(crate) const REQUESTS: [(&str, &str); 3] =
    [("read", "/read"), ("write", "/write"), ("login", "/login")];

const CART: Register<String> = Register::new("cart");
const LANGUAGE: Register<String> = Register::new("language");
const LAST_PAGE: Register<String> = Register::new("last_page");

/// A cluster, and a visitor who uses its nodes in turns.
struct Site {
    /// The nodes stop before their runtime.
    nodes: [Replica; 3],
    apps: [Router; 3],
    browser: Browser,
    runtime: Runtime,
}

/// Sends each request [`ROUNDS`] times, and calls [`finished`] after each time. Returns the median
/// number of allocations of each request.
pub(crate) fn run_all() -> Result<Vec<u64>> {
    let mut site = Site::start()?;
    let mut medians = Vec::new();
    for (_, path) in REQUESTS {
        (0..WARM_UP_ROUNDS).try_for_each(|round| site.send(round, path).map(drop))?;
        let mut allocations = Vec::new();
        for round in 0..ROUNDS {
            allocations.push(site.send(round, path)?);
            finished();
        }
        allocations.sort_unstable();
        medians.push(allocations[ROUNDS / 2]);
    }
    Ok(medians)
}

impl Site {
    fn start() -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let nodes = runtime.block_on(cluster())?;
        let apps = nodes.each_ref().map(app);
        let mut browser = Browser::default();
        runtime.block_on(async {
            browser.get(&apps[0], "/login").await;
            for app in &apps {
                browser.get(app, "/write").await;
            }
        });
        Ok(Self { nodes, apps, browser, runtime })
    }

    /// Returns the allocations that the request has caused on all nodes.
    fn send(&mut self, round: usize, path: &str) -> Result<u64> {
        let mut request = Request::get(path);
        let is_known = path != "/login";
        if is_known {
            let pairs = self.browser.cookies.iter().map(|(name, value)| format!("{name}={value}"));
            request = request.header(COOKIE, pairs.collect::<Vec<_>>().join("; "));
        }
        let request = request.body(Body::empty())?;
        let app = &mut self.apps[round % self.nodes.len()];
        let before = allocations();
        let Ok(response) = self.runtime.block_on(async {
            let response = count_polls(async { app.call(request).await }).await;
            for _ in 0..SETTLE_TURNS {
                tokio::task::yield_now().await;
            }
            response
        });
        let allocated = allocations() - before;
        ensure!(response.status().is_success(), "{path} is answered with {}", response.status());
        if is_known {
            self.browser.store_cookies(&response);
        }
        Ok(allocated)
    }
}

async fn count_polls<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        let mut polled = Poll::Pending;
        counted(&mut || polled = future.as_mut().poll(context));
        polled
    })
    .await
}

fn allocations() -> u64 {
    let stats = INSTRUMENTED_SYSTEM.stats();
    (stats.allocations + stats.reallocations) as u64
}

fn app(node: &Replica) -> Router {
    Router::new()
        .route("/read", get(read))
        .route("/write", get(write))
        .route("/login", get(login))
        .layer(SessionLayer::new(node))
}

async fn read(session: Session) -> replica::Result<String> {
    session.require_user()?;
    Ok(session.get(LANGUAGE)?.unwrap_or_default())
}

async fn write(session: Session) -> replica::Result<()> {
    session.require_user()?;
    session.set(LAST_PAGE, "x".repeat(100))
}

/// A new user each time, with three attributes and 200 bytes.
async fn login(session: Session) -> replica::Result<()> {
    session.sign_in(&format!("{:016x}@example.com", fastrand::u64(..)))?;
    for (register, bytes) in [(CART, 120), (LANGUAGE, 10), (LAST_PAGE, 70)] {
        session.set(register, "x".repeat(bytes))?;
    }
    Ok(())
}
