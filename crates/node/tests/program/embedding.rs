//! A plain node has routes without a password. They get nobody into an application of its cluster.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use axum::Router;
use axum::routing::get;
use replica::{Config, Register, Replica, Session, SessionLayer, SessionSummary};
use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{self, Process, Signal};
use test_support::program::ready_field;
use test_support::resp::{Reply, RespClient};
use test_support::wait::{TIMEOUT, wait_until};
use tokio::runtime::Runtime;

use super::secret::{new_secret, node};
use super::support::{exit_code, program, start, wait_until_ready};

const ROLE: Register<String> = Register::new("role");

/// What the application says about a visitor without a session.
const NOBODY: &str = "user= role=";

/// A request waits 15 s for a starting node, so even a second attempt is rare.
const ATTEMPTS_MAX: usize = 3;

const SESSION_ROUTES: [&str; 13] = [
    "/login?user=admin",
    "/remember?user=admin",
    "/set?k=role&v=admin",
    "/get?k=role",
    "/incr",
    "/count",
    "/add?k=roles&v=admin",
    "/items?k=roles",
    "/logout",
    "/logout-user?user=ada",
    "/",
    "/shop/state",
    "/shop/held",
];

/// An application that embeds the library, in this process. Its only user is ada.
struct Application {
    replica: Replica,
    http: SocketAddr,
    runtime: Runtime,
}

impl Application {
    fn start(secret: &str, seeds: &[SocketAddr], listen: SocketAddr) -> Self {
        let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
        let text = format!(
            "node.listen = \"{listen}\"\npersistence.enabled = false\n\
             [cluster]\nseeds = {seeds:?}\nsecret = \"{secret}\""
        );
        let runtime = Runtime::new().unwrap();
        let config = Config::from_toml(&text, "").unwrap();
        let replica = runtime.block_on(Replica::start(config)).unwrap();
        runtime.block_on(replica.ready());
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let http = listener.local_addr().unwrap();
        let routes = Router::new().route("/login", get(login)).route("/me", get(me));
        runtime
            .spawn(axum::serve(listener, routes.layer(SessionLayer::new(&replica))).into_future());
        Self { replica, http, runtime }
    }

    fn describe(&self, visitor: &mut Client) -> String {
        visitor.get_ok(self.http, "/me").unwrap().body
    }

    fn sessions_of(&self, user: &str) -> Vec<SessionSummary> {
        self.runtime.block_on(self.replica.sessions_of(user)).unwrap()
    }
}

async fn login(session: Session) -> replica::Result<()> {
    session.sign_in("ada")
}

async fn me(session: Session) -> replica::Result<String> {
    let user = session.user().map(|user| user.as_str().to_owned()).unwrap_or_default();
    Ok(format!("user={user} role={}", session.get(ROLE)?.unwrap_or_default()))
}

fn plain_node(secret: &str, seeds: &[SocketAddr], listen: SocketAddr) -> Command {
    let mut command = node(secret, seeds, listen);
    command.env("REPLICA__NODE__DRAIN_GRACE", "0s");
    command
}

fn node_with_contract(secret: &str, seeds: &[SocketAddr], listen: SocketAddr) -> Command {
    let mut command = plain_node(secret, seeds, listen);
    command.env("REPLICA__APP__CONTRACT", "true");
    command
}

/// A new browser that has asked for `path`.
fn visitor(http: SocketAddr, path: &str) -> Client {
    let mut client = Client::new();
    client.get_ok(http, path).unwrap();
    client
}

#[test]
fn an_application_that_joins_later_accepts_nothing_that_a_plain_node_has_written() {
    let (secret, quic) = (new_secret(), free_udp_ports(3).unwrap());
    let (_plain, plain) = start(&mut plain_node(&secret, &[], quic[0]));
    let (_open, open) = start(&mut node_with_contract(&secret, &quic[..1], quic[1]));

    let mut signed_in = visitor(plain, "/login?user=admin&role=admin");
    assert_eq!(signed_in.get_ok(open, "/get?k=role").unwrap().body, "admin");
    assert_eq!(signed_in.get(plain, "/set?k=replica.example&v=").unwrap().status, 400);
    let mut remembered = visitor(plain, "/remember?user=admin");
    remembered.jar.close_browser();
    let mut edited = visitor(open, "/login?user=eve");
    edited.get_ok(plain, "/set?k=role&v=admin").unwrap();
    // A login with a replaced id inherits the attributes of the session that has replaced it.
    let mut replaced = visitor(plain, "/login?user=ada");
    Client::with_jar(replaced.jar.clone()).get_ok(plain, "/login?user=ada&role=admin").unwrap();
    let mut admitted = visitor(plain, "/login?user=bob&role=guest");
    admitted.get_ok(open, "/login?user=bob").unwrap();

    let application = Application::start(&secret, &quic[..1], quic[2]);
    let seen = [signed_in, remembered, edited].map(|mut it| application.describe(&mut it));
    assert_eq!(seen, [NOBODY; 3]);
    replaced.get_ok(application.http, "/login").unwrap();
    assert_eq!(application.describe(&mut replaced), "user=ada role=");
    assert_eq!(application.describe(&mut admitted), "user=bob role=guest", "by app.contract");
    wait_until("the plain node closes its routes", || {
        Client::new().get(plain, "/count").unwrap().status == 403
    })
    .unwrap();

    let left_over = application.sessions_of("admin");
    assert!(!left_over.is_empty());
    let ended = application.replica.end_one("admin", left_over[0].handle);
    assert!(application.runtime.block_on(ended).unwrap());
    let handle = format!("--handle={}", application.sessions_of("eve")[0].handle);
    let mut operator = program(["sessions", "end", "--user=eve", &handle, "--node"]);
    process::run(operator.arg(quic[2].to_string()).env("REPLICA__CLUSTER__SECRET", &secret))
        .unwrap();
    assert_eq!(application.sessions_of("eve"), []);
}

#[test]
fn in_the_cluster_of_an_application_a_plain_node_serves_no_session() {
    let (secret, quic) = (new_secret(), free_udp_ports(3).unwrap());
    let application = Application::start(&secret, &[], quic[0]);
    let mut ada = visitor(application.http, "/login");
    let (_plain, plain) = start(&mut plain_node(&secret, &quic[..1], quic[1]));

    for path in SESSION_ROUTES {
        let answer = ada.get(plain, path).unwrap();
        assert_eq!(answer.status, 403, "{path}");
        assert!(answer.body.contains("app.contract = true"), "{path}: {}", answer.body);
    }
    for form in ["login", "logout", "visit", "theme", "add", "remove"] {
        let answer = ada.post(plain, &format!("/shop/{form}"), "").unwrap();
        assert!(answer.body.contains("app.contract = true"), "{form}: {}", answer.body);
    }
    for path in ["/health", "/live", "/metrics", "/status.json", "/mem"] {
        ada.get_ok(plain, path).unwrap();
    }
    assert_eq!(application.describe(&mut ada), "user=ada role=");

    // The sessions of the application outlive it, on nodes that it has never met.
    application.runtime.block_on(application.replica.stop()).unwrap();
    let (_later, later) = start(&mut plain_node(&secret, &quic[1..2], quic[2]));
    for http in [plain, later] {
        assert_eq!(ada.get(http, "/get?k=role").unwrap().status, 403);
    }
    let mut operator = program(["sessions", "list", "--user=ada", "--json", "--node"]);
    operator.arg(quic[2].to_string()).env("REPLICA__CLUSTER__SECRET", &secret);
    assert!(process::run(&mut operator).unwrap().contains("\"handle\""));
}

/// On a busy machine, a request may give up before its node joins. Such an attempt proves nothing.
#[test]
fn requests_that_wait_for_a_starting_plain_node_do_not_reach_the_application() {
    for _ in 0..ATTEMPTS_MAX {
        if are_waiting_requests_refused() {
            return;
        }
    }
    panic!("in each of {ATTEMPTS_MAX} attempts, a request got a 503 instead of a 403");
}

/// False if a request has given up. In both cases, checks that the application is untouched.
fn are_waiting_requests_refused() -> bool {
    let (secret, quic) = (new_secret(), free_udp_ports(3).unwrap());
    let application = Application::start(&secret, &[], quic[0]);
    let mut ada = visitor(application.http, "/login");
    let mut command = plain_node(&secret, &quic[1..], quic[2]);
    let mut plain = Process::start(command.env("REPLICA__CLUSTER__EXPECT", "2")).unwrap();
    let line = plain.wait_for_error("serves http://").unwrap();
    let http = line.split("http://").nth(1).unwrap().split('/').next().unwrap();
    let waiting = ["/logout-user?user=ada", "/login?user=ada"].map(|path| {
        let mut stream = TcpStream::connect(http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        stream
    });
    // The node accepts connections in order, so it has both before its seed exists.
    Client::new().get_ok(http.parse().unwrap(), "/live").unwrap();

    let _seed = start(&mut node_with_contract(&secret, &quic[..1], quic[1]));
    let mut are_refused = true;
    for mut stream in waiting {
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        match answer.split(' ').nth(1) {
            Some("403") => assert!(answer.contains("app.contract = true"), "{answer}"),
            Some("503") => are_refused = false,
            _ => panic!("{answer}"),
        }
    }
    wait_until_ready(&plain);
    // A clean stop hands over all writes.
    plain.signal(Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut plain), Some(0));
    assert_eq!(application.describe(&mut ada), "user=ada role=");
    assert_eq!(application.sessions_of("ada").len(), 1);
    are_refused
}

#[test]
fn a_redis_port_shares_nothing_with_a_plain_node_or_an_application() {
    let (secret, quic) = (new_secret(), free_udp_ports(3).unwrap());
    let (_plain, plain) = start(&mut plain_node(&secret, &[], quic[0]));
    let mut command = plain_node(&secret, &quic[..1], quic[1]);
    let sidecar = Process::start(command.env("REPLICA__RESP__LISTEN", "127.0.0.1:0")).unwrap();
    let ready = sidecar.wait_for_line("ready ").unwrap();
    let port = ready_field(&ready, "resp").unwrap().parse().unwrap();
    let mut redis = RespClient::connect(port).unwrap();

    assert_eq!(redis.run("SET ada 1 EX 600").unwrap(), Reply::ok());
    for user in ["ada", "%00.%00ada", "%00resp.0%00ada"] {
        let ended = Client::new().get_ok(plain, &format!("/logout-user?user={user}")).unwrap();
        assert_eq!(ended.body, "0", "{user}");
    }
    assert_eq!(redis.run("GET ada").unwrap(), Reply::bulk("1"));

    let application = Application::start(&secret, &quic[..1], quic[2]);
    let mut ada = visitor(application.http, "/login");
    assert_eq!(redis.run("DBSIZE").unwrap().to_string(), "1");
    assert_eq!(redis.run("FLUSHDB").unwrap(), Reply::ok());
    assert_eq!(application.describe(&mut ada), "user=ada role=");
}

#[test]
fn cookies_and_timeouts_are_compared_only_among_nodes_that_serve_visitors() {
    let (secret, quic) = (new_secret(), free_udp_ports(4).unwrap());
    let application = Application::start(&secret, &[], quic[0]);
    let settings = [
        ("REPLICA__SESSION__COOKIE__NAME", "other"),
        ("REPLICA__SESSION__IDLE_TIMEOUT", "7m"),
        ("REPLICA__SESSION__ATTRIBUTES_MAX", "99"),
    ];
    let differing_keys = |members: usize| {
        let status = application.replica.status();
        let has_all_profiles =
            status.members.iter().filter(|member| member.release.is_some()).count() == members;
        let keys = status.differing_settings.iter().filter_map(|line| line.split(' ').next());
        if has_all_profiles { keys.collect::<Vec<_>>().join(" ") } else { String::new() }
    };

    let mut sidecar = plain_node(&secret, &quic[..1], quic[1]);
    let _sidecar = start(sidecar.envs(settings).env("REPLICA__RESP__LISTEN", "127.0.0.1:0"));
    let _plain = start(plain_node(&secret, &quic[..1], quic[2]).envs(settings));
    wait_until("only the limit differs", || differing_keys(3) == "session.attributes_max").unwrap();

    let _open = start(node_with_contract(&secret, &quic[..1], quic[3]).envs(settings));
    wait_until("the cookie and the timeout differ too", || {
        let keys = differing_keys(4);
        keys.contains("session.cookie.name") && keys.contains("session.idle_timeout")
    })
    .unwrap();
}
