//! What an embedded node does to its process: to threads, files and the log.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::any::type_name;
use std::future::pending;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use replica::config::generate_secret;
use replica::testing::Browser;
use replica::{Config, Replica, Session, SessionLayer};
use tempfile::NamedTempFile;
use test_support::ports::free_udp_ports;
use test_support::wait::TIMEOUT;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tracing::subscriber::{DefaultGuard, set_default};
use tracing::{Instrument as _, Span, field, info_span};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, fmt};

/// Threads, files and the caches of tracing belong to the whole process.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

const NO_DRAIN: &str = "does not drain its node";

/// The subscriber of this thread: a log, and a second layer, as for an error tracker.
struct Log {
    file: NamedTempFile,
    _until: DefaultGuard,
}

impl Log {
    fn start(filter: &str, second_filter: &str) -> Self {
        let file = NamedTempFile::new().unwrap();
        let log = fmt::layer().with_ansi(false).with_writer(file.reopen().unwrap());
        let second = fmt::layer().json().with_writer(std::io::sink);
        let subscriber = tracing_subscriber::registry()
            .with(log.with_filter(EnvFilter::new(filter)))
            .with(second.with_filter(EnvFilter::new(second_filter)));
        Self { file, _until: set_default(subscriber) }
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.file).unwrap()
    }
}

/// The first node of a cluster.
async fn start() -> Replica {
    let text = format!(
        "node = {{ name = 'n1', listen = '{}' }}
         cluster = {{ secret = '{}', seeds = [] }}",
        free_udp_ports(1).unwrap()[0],
        generate_secret()
    );
    let node = Replica::start(Config::from_toml(&text, ".").unwrap()).await.unwrap();
    tokio::time::timeout(TIMEOUT, node.ready()).await.expect("the node becomes ready");
    node
}

fn app(node: &Replica) -> Router {
    let login = async |session: Session| {
        Span::current().record("user", "ada");
        tracing::info!("signing in");
        session.sign_in("ada")
    };
    Router::new().route("/", get(login)).layer(SessionLayer::new(node))
}

/// The log of a node whose application gets two requests from this server.
async fn log_under(server: impl AsyncFnOnce(&Replica, TcpListener, Router)) -> String {
    let log = Log::start("warn", "off");
    let node = start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let visits = async {
        for _ in 0..2 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.contains("200 OK"), "{response}");
        }
    };
    tokio::select! {
        () = Box::pin(server(&node, listener, app(&node))) => panic!("the server has ended"),
        () = visits => log.text(),
    }
}

#[tokio::test]
async fn a_server_that_will_not_drain_its_node_gets_one_warning() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let log = log_under(async |_, listener, app| axum::serve(listener, app).await.unwrap()).await;
    assert_eq!(log.matches(NO_DRAIN).count(), 1, "{log}");
    assert!(log.contains("Replica::serve") && log.contains("Replica::stop"), "{log}");
}

#[tokio::test]
async fn the_documented_ways_to_serve_get_no_warning() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let serve = log_under(async |node, listener, app| node.serve(listener, app).await.unwrap());
    let requests = log_under(async |node, listener, app| {
        node.serve_requests(pending(), listener, app).await.unwrap();
    });
    let own = log_under(async |node, listener, app| {
        let server = axum::serve(listener, app).with_graceful_shutdown(node.drain_on(pending()));
        node.stop_after(server).await.unwrap();
    });
    let local = log_under(async |_, listener, _| {
        axum::serve(listener, app(&Replica::local().await.unwrap())).await.unwrap();
    });
    for log in [serve.await, requests.await, own.await, local.await] {
        assert!(!log.contains(NO_DRAIN), "{log}");
    }
}

#[tokio::test]
async fn raft_logs_only_if_it_is_asked_to_whatever_a_second_layer_takes() {
    let _alone = ONE_AT_A_TIME.lock().await;
    for second in ["info", "debug", "trace"] {
        for (filter, has_raft) in [("info", false), ("info,openraft::unmute=debug", true)] {
            let log = Log::start(filter, second);
            drop(start().await);
            let log = log.text();
            assert!(log.contains(" replica::cluster"), "the lines of the node are missing: {log}");
            assert_eq!(log.contains(" openraft::"), has_raft, "{filter} beside {second}: {log}");
        }
    }
}

#[tokio::test]
async fn the_filter_for_this_crate_shows_the_warning_about_another_secret() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let log = Log::start("replica=info", "off");
    let first = start().await;
    let text = format!(
        "node = {{ name = 'n2', listen = '127.0.0.1:0' }}
         cluster = {{ secret = '{}', seeds = ['{}'] }}
         persistence.enabled = false",
        generate_secret(),
        first.local_addr()
    );
    let _second = Replica::start(Config::from_toml(&text, ".").unwrap()).await.unwrap();
    let is_refusal = |line: &str| line.contains(": refused ") && line.contains("cluster.secret");
    let warned = async {
        while !log.text().lines().any(is_refusal) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let warned = tokio::time::timeout(Duration::from_secs(20), warned).await;
    assert!(warned.is_ok(), "{}", log.text());
}

/// The target of a line begins with the name of its crate, as the name of a type does.
#[test]
fn the_filter_for_this_crate_covers_each_of_its_parts_that_logs() {
    for name in [
        type_name::<transport::Endpoint>(),
        type_name::<membership::RaftStore>(),
        type_name::<membership_machine::MembershipMachine>(),
    ] {
        assert!(name.starts_with("replica"), "{name}");
    }
}

#[tokio::test]
async fn a_handler_records_in_the_span_of_its_application() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let log = Log::start("info", "debug");
    let app = app(&Replica::local().await.unwrap());
    Browser::default().get(&app, "/").instrument(info_span!("page", user = field::Empty)).await;
    assert!(log.text().contains(r#"page{user="ada"}: embedding: signing in"#), "{}", log.text());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_dropped_node_leaves_no_thread_task_or_socket() {
    use std::fs;

    fn workers() -> usize {
        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let names = threads.flat_map(|thread| fs::read_to_string(thread.path().join("comm")));
        names.filter(|name| name.trim() == "replica-worker").count()
    }

    let _alone = ONE_AT_A_TIME.lock().await;
    let node = start().await;
    Browser::default().get(&app(&node), "/").await;
    let address = node.local_addr();
    assert!(workers() > 0);
    drop(node);
    let freed = async {
        while workers() > 0 || std::net::UdpSocket::bind(address).is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), freed).await.unwrap();
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}
