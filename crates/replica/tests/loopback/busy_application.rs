//! Applications whose handlers block all their workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;
use axum::http::StatusCode;
use futures_util::FutureExt as _;
use replica::testing::Browser;
use replica::{Replica, Session};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, MONTH, advance_clocks, page, signed_in, until, until_user_has, visited,
};

/// Enough that in `primary-backup` some have a copy on the busy instance, and some have none.
const USERS: usize = 10;

/// The application of n3, with a runtime that the test does not share.
struct Instance {
    runtime: Handle,
    workers: usize,
    is_overloaded: Arc<AtomicBool>,
    _running: oneshot::Sender<()>,
}

impl Instance {
    async fn start(mode: &str, workers: usize) -> (Cluster, Self) {
        let mut builder =
            if workers == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        let runtime = builder.worker_threads(workers).enable_all().build().unwrap();
        let handle = runtime.handle().clone();
        let (running, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));

        let settings = format!(
            "replication = {{ mode = '{mode}', ack = 'all', ack_required = true, ack_timeout = '4s' }}"
        );
        let mut cluster = Cluster::new(Members::Agreed, 3, &settings);
        cluster.start_node(1).await;
        cluster.start_node(2).await;
        let node = handle.spawn(Replica::start(cluster.config(
            3,
            &cluster.address(3).to_string(),
            "data-n3",
        )));
        cluster.insert(3, node.await.unwrap().unwrap());
        cluster.ready().await;
        (
            cluster,
            Self { runtime: handle, workers, is_overloaded: Arc::default(), _running: running },
        )
    }

    /// Gives each worker a handler that hashes passwords until `is_overloaded` is false. The first
    /// handler calls `first` before.
    async fn overload(&self, node: &Replica, first: impl Fn() + Clone + Send + Sync + 'static) {
        self.is_overloaded.store(true, SeqCst);
        let is_overloaded = self.is_overloaded.clone();
        let hashing = Arc::new(AtomicUsize::new(0));
        let begun = hashing.clone();
        let app = page(node, async move |_: Session| {
            if begun.fetch_add(1, SeqCst) == 0 {
                first();
            }
            while is_overloaded.load(SeqCst) {
                Argon2::default().hash_password(b"lovelace").unwrap();
            }
        });
        for worker in 1..=self.workers {
            let app = app.clone();
            self.runtime.spawn(async move { Browser::default().get(&app, "/").await });
            until("a worker hashes", || hashing.load(SeqCst) == worker).await;
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.is_overloaded.store(false, SeqCst);
    }
}

async fn an_overloaded_instance_serves_no_stale_session(mode: &str, workers: usize) {
    let (cluster, instance) = Instance::start(mode, workers).await;
    let mut requests = Vec::new();
    for user in 0..USERS {
        for (change, path, body) in [("/logout", "/whoami", "nobody"), ("/incr", "/count", "1")] {
            let browser = visited(cluster.app(1), &format!("/login?user=user{user}")).await;
            requests.push((browser, change, path, body));
        }
    }
    instance.overload(cluster.node(3), || {}).await;
    let mut waiting = Vec::new();
    for (browser, change, path, body) in requests {
        // The browser keeps its old token, so nothing tells n3 to look for the change.
        let changed = browser.clone().expect(cluster.app(2), change, StatusCode::OK).await;
        let all = if mode == "all-to-all" { "2/2" } else { "1/1" };
        assert_eq!(changed.headers()["replica-ack"], all, "{change}");
        let _on_the_instance = instance.runtime.enter();
        waiting.push((browser.spawn(cluster.app(3), path), body));
    }
    assert!(waiting.iter().all(|(request, _)| !request.is_finished()), "a worker is free");
    instance.is_overloaded.store(false, SeqCst);
    for (request, body) in waiting {
        let response = request.await.unwrap();
        assert_eq!((response.status(), response.body().as_str()), (StatusCode::OK, body));
    }
}

#[tokio::test]
async fn an_overloaded_instance_with_one_thread_serves_no_stale_session() {
    an_overloaded_instance_serves_no_stale_session("all-to-all", 1).await;
    an_overloaded_instance_serves_no_stale_session("primary-backup", 1).await;
}

#[tokio::test]
async fn an_overloaded_instance_with_workers_serves_no_stale_session() {
    an_overloaded_instance_serves_no_stale_session("all-to-all", 2).await;
    an_overloaded_instance_serves_no_stale_session("primary-backup", 2).await;
}

#[tokio::test]
async fn a_cancelled_login_ends_the_old_session_without_a_free_worker() {
    let (cluster, instance) = Instance::start("all-to-all", 1).await;
    let session = signed_in(cluster.node(3), "ada").await;
    session.sign_in("grace").unwrap();
    instance.overload(cluster.node(3), move || drop(session.save().now_or_never())).await;
    until_user_has(cluster.node(1), "grace", 1).await;
    until_user_has(cluster.node(1), "ada", 0).await;
}

#[tokio::test]
async fn a_refresh_token_that_is_repeated_in_time_is_no_theft_although_its_request_resumes_late() {
    let cluster = Cluster::in_step(Members::Agreed, 3, "replication.mode = 'primary-backup'").await;
    let nodes = Vec::from_iter(cluster.nodes().cloned());
    let token = nodes[0].create_refresh_token("ada", MONTH, "").await.unwrap().secret();
    nodes[0].refresh(&token).await.unwrap();
    let without_copy = nodes.iter().find(|node| node.status().sessions == 0).unwrap();
    let mut repeat = Box::pin(without_copy.refresh(&token));
    assert!((&mut repeat).now_or_never().is_none());
    // The owner answers in order, so the first request has its answer too.
    without_copy.refresh(&token).await.unwrap();
    advance_clocks(&nodes, 40).await;
    repeat.await.unwrap();
}
