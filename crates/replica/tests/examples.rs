//! Runs the examples as a reader would: configure, start, visit, stop.

#![cfg(all(unix, feature = "axum"))]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use replica::config::generate_token_key;
use replica::operate::{Request, read_answer};
use replica::{Config, Counter, Replica};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use transport::issue::{Ca, Validity};
use transport::{Limits, Operator, OperatorIdentity, TlsPaths};

const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Variable with the address of `blocked_program`.
const BLOCKED_PROGRAM: &str = "BLOCKED_PROGRAM";

#[test]
fn the_example_counts_visits_and_signs_in() {
    let (mut running, address, _folder) = start();
    let (first, cookies) = ask(&address, "GET / HTTP/1.1", "", "").unwrap();
    assert!(first.ends_with("Hello, guest. Visit 1, theme light."), "{first}");
    ask(&address, "POST /theme HTTP/1.1", &cookies, "dark").unwrap();
    let (second, _) = ask(&address, "GET / HTTP/1.1", &cookies, "").unwrap();
    assert!(second.ends_with("Hello, guest. Visit 2, theme dark."), "{second}");
    let (login, signed_in) = ask(&address, "POST /login HTTP/1.1", &cookies, "ada").unwrap();
    assert!(login.starts_with("HTTP/1.1 200"), "{login}");
    assert_ne!(cookies, signed_in, "a fresh id");
    let (third, _) = ask(&address, "GET / HTTP/1.1", &signed_in, "").unwrap();
    assert!(third.ends_with("Hello, ada. Visit 3, theme dark."), "{third}");
    running.terminate();
    assert!(running.0.wait().unwrap().success(), "clean shutdown");
}

#[test]
fn the_login_example_accepts_the_right_password_only() {
    let (_running, address) = serve("login");
    let (welcome, _) = ask(&address, "GET /?from=mail HTTP/1.1", "", "").unwrap();
    assert!(welcome.contains("location: /login?next=/%3Ffrom%3Dmail\r"), "{welcome}");
    let login = |user, password, next| {
        let page = format!("/login?next={next} HTTP/1.1");
        let (form, cookies) = ask(&address, &format!("GET {page}"), "", "").unwrap();
        let body = format!("csrf={}&user={user}&password={password}", csrf(&form));
        ask(&address, &format!("POST {page}"), &cookies, &body).unwrap()
    };
    for (user, password) in [("ada", "babbage"), ("eve", "lovelace")] {
        let (refused, _) = login(user, password, "/%3Ffrom%3Dmail");
        assert!(refused.contains("location: /login?next=/%3Ffrom%3Dmail\r"), "{refused}");
    }
    for page in ["https://evil.example", "//evil.example", "/%5Cevil.example", "/%09/evil.example"]
    {
        let (welcome, _) = login("ada", "lovelace", page);
        assert!(welcome.contains("location: /\r"), "{page}: {welcome}");
    }
    let (welcome, cookies) = login("ada", "lovelace", "/%3Ffrom%3Dmail");
    assert!(welcome.contains("location: /?from=mail\r"), "{welcome}");
    let (welcome, _) = ask(&address, "GET / HTTP/1.1", &cookies, "").unwrap();
    assert!(welcome.contains("Hello, ada."), "{welcome}");
    let body = format!("csrf={}", csrf(&welcome));
    ask(&address, "POST /logout HTTP/1.1", &cookies, &body).unwrap();
    let (left, _) = ask(&address, "GET / HTTP/1.1", &cookies, "").unwrap();
    assert!(left.contains("location: /login"), "{left}");
}

#[test]
fn the_cart_example_adds_and_removes() {
    let (_running, address) = serve("cart");
    let (page, cookies) = ask(&address, "GET / HTTP/1.1", "", "").unwrap();
    for (path, item) in [("add", "apples"), ("add", "plums"), ("remove", "apples")] {
        let body = format!("csrf={}&item={item}", csrf(&page));
        ask(&address, &format!("POST /{path} HTTP/1.1"), &cookies, &body).unwrap();
    }
    let (page, _) = ask(&address, "GET / HTTP/1.1", &cookies, "").unwrap();
    assert!(page.contains("add apples") && page.contains("remove plums"), "{page}");
}

#[test]
fn the_devices_example_signs_other_devices_out() {
    let (_running, address) = serve("devices");
    let mut browsers = Vec::new();
    for name in ["laptop", "phone", "tablet"] {
        let line = format!("POST /login HTTP/1.1\r\nUser-Agent: {name}");
        browsers.push(ask(&address, &line, "", "user=ada").unwrap().1);
    }
    let page = |cookies: &str| ask(&address, "GET / HTTP/1.1", cookies, "").unwrap().0;
    let first = page(&browsers[0]);
    assert!(first.contains("laptop (this one)") && first.contains("tablet <button>"), "{first}");
    // The latest device comes first.
    let (_, rest) = first.split_once("name=handle value=").unwrap();
    let (handle, _) = rest.split_once('>').unwrap();
    let body = format!("csrf={}&handle={handle}", csrf(&first));
    ask(&address, "POST /end HTTP/1.1", &browsers[0], &body).unwrap();
    assert!(page(&browsers[2]).contains("location: /login"));
    assert!(page(&browsers[1]).contains("phone (this one)"));
    let body = format!("csrf={}", csrf(&first));
    let (_, renewed) = ask(&address, "POST /others HTTP/1.1", &browsers[0], &body).unwrap();
    assert!(page(&browsers[1]).contains("location: /login"));
    assert_eq!(page(&renewed).matches("<button>").count(), 1, "only one device is left");
    for _ in 0..5 {
        ask(&address, "POST /login HTTP/1.1", "", "user=ada").unwrap();
    }
    assert!(page(&renewed).contains("location: /login"), "the sixth device evicts the oldest");
}

#[test]
fn the_jwt_example_revokes_tokens() {
    let (_running, address) = serve("jwt");
    let tokens = |path: &str, body: &str| {
        let (answer, _) = ask(&address, &format!("POST /{path} HTTP/1.1"), "", body).unwrap();
        let (_, json) = answer.split_once("\r\n\r\n").unwrap();
        let json: serde_json::Value = serde_json::from_str(json).unwrap();
        ["access", "refresh"].map(|name| json[name].as_str().unwrap().to_owned())
    };
    let me = |access: &str| {
        let line = format!("GET /me HTTP/1.1\r\nAuthorization: Bearer {access}");
        ask(&address, &line, "", "").unwrap().0
    };
    let [first, refresh] = tokens("login", "user=ada");
    let [second, refresh] = tokens("refresh", &format!("token={refresh}"));
    for access in [&first, &second] {
        assert!(me(access).ends_with("\r\n\r\nada"), "{}", me(access));
    }
    assert!(me("x.y.z").starts_with("HTTP/1.1 401"));
    let (ended, _) =
        ask(&address, "POST /logout HTTP/1.1", "", &format!("token={refresh}")).unwrap();
    assert!(ended.starts_with("HTTP/1.1 200"), "{ended}");
    for access in [&first, &second] {
        assert!(me(access).starts_with("HTTP/1.1 401"));
    }
    let (refused, _) =
        ask(&address, "POST /refresh HTTP/1.1", "", &format!("token={refresh}")).unwrap();
    assert!(refused.starts_with("HTTP/1.1 401"), "{refused}");
}

#[test]
fn the_chat_example_closes_at_logout() {
    let (_running, address) = serve("chat");
    let (_, ada) = ask(&address, "POST /login HTTP/1.1", "", "user=ada").unwrap();
    let (refused, _) = ask(&address, "GET /events HTTP/1.1", "", "").unwrap();
    assert!(refused.starts_with("HTTP/1.1 401"), "{refused}");
    let events = std::thread::scope(|scope| {
        let events = scope.spawn(|| ask(&address, "GET /events HTTP/1.1", &ada, "").unwrap().0);
        // The stream may begin after the first messages.
        for round in 0.. {
            if events.is_finished() {
                break;
            }
            ask(&address, "POST /say HTTP/1.1", &ada, "text=hello").unwrap();
            if round == 10 {
                ask(&address, "POST /logout HTTP/1.1", &ada, "").unwrap();
            }
            std::thread::park_timeout(Duration::from_millis(100));
        }
        events.join().unwrap()
    });
    assert!(events.contains("data: ada: hello"), "{events}");
}

#[test]
fn the_job_example_writes_its_report() {
    let output = Command::new(EXAMPLES.join("job")).output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "100 %: Q1 Q2 Q3 Q4\n");
    assert!(output.status.success());
}

/// Starts an example that needs no configuration. Returns its address, too.
fn serve(example: &str) -> (Running, String) {
    let mut command = Command::new(EXAMPLES.join(example));
    let mut running = Running(command.arg("127.0.0.1:0").stdout(Stdio::piped()).spawn().unwrap());
    let mut line = String::new();
    BufReader::new(running.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
    (running, line.trim().trim_start_matches("http://").to_owned())
}

/// The token in the first form of a page.
fn csrf(page: &str) -> &str {
    let (_, rest) = page.split_once("name=csrf value=").unwrap();
    rest.split('>').next().unwrap()
}

/// A client that never finishes its request holds up the shutdown for 15 s, unless the process gets
/// a second signal.
#[test]
fn a_second_signal_ends_the_program_at_once() {
    let (mut running, address, _folder) = start();
    let _login = begin_login(&address);
    running.terminate();
    running.until("the listener is closed", || TcpStream::connect(&address).is_err());
    assert!(running.0.try_wait().unwrap().is_none(), "it waits for the request");
    running.terminate();
    assert_eq!(running.0.wait().unwrap().code(), Some(3));
}

/// The program of the next test, which starts this test as a process.
#[test]
fn blocked_program() {
    let Ok(address) = std::env::var(BLOCKED_PROGRAM) else { return };
    let (_sender, never) = std::sync::mpsc::channel::<()>();
    Runtime::new().unwrap().block_on(async {
        tokio::task::spawn_blocking(move || never.recv());
        let replica = Replica::local().await.unwrap();
        let listener = tokio::net::TcpListener::bind(address).await.unwrap();
        replica.serve(listener, axum::Router::new()).await.unwrap();
    });
}

/// The runtime waits for blocked threads, even after the node has stopped.
#[test]
fn a_second_signal_ends_a_program_with_a_blocked_thread() {
    let address = free_address();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["blocked_program", "--exact"]).env(BLOCKED_PROGRAM, &address);
    let mut running = Running(command.spawn().unwrap());
    running.until("it serves", || TcpStream::connect(&address).is_ok());
    running.terminate();
    running.until("it has stopped serving", || TcpStream::connect(&address).is_err());
    running.terminate();
    assert_eq!(running.0.wait().unwrap().code(), Some(3));
}

/// A process manager sends SIGTERM although an operator has stopped the node already.
#[test]
fn a_signal_after_an_operators_drain_cuts_nothing_short() {
    let (mut running, address, folder) = start();
    let mut login = begin_login(&address);
    drain(folder.path());
    running.until("the listener is closed", || TcpStream::connect(&address).is_err());
    running.terminate();
    login.write_all(b"ada").unwrap();
    let mut answer = String::new();
    login.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(running.0.wait().unwrap().success(), "clean shutdown");
}

/// Sends a login without its last three bytes.
fn begin_login(address: &str) -> TcpStream {
    let mut login = TcpStream::connect(address).unwrap();
    let header = "POST /login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\n";
    login.write_all(header.as_bytes()).unwrap();
    // Answered by the same server, so it has accepted the login before.
    ask(address, "GET / HTTP/1.1", "", "").unwrap();
    login
}

/// Drains the node of this folder as `replica-node drain` does.
fn drain(folder: &Path) {
    let file = |name: &str| folder.join(name);
    let paths = TlsPaths { ca: file("ca.pem"), cert: file("ann.pem"), key: file("ann.key") };
    let identity = OperatorIdentity::load(&paths, &"shop".parse().unwrap()).unwrap();
    let address = Config::load(file("node.toml")).unwrap().node().listen.to_string();
    Runtime::new().unwrap().block_on(async {
        let operator = Operator::connect(&identity, &address, &Limits::default()).await.unwrap();
        let answer = operator.request(Request::Drain.to_bytes()).await.unwrap();
        read_answer(&answer).unwrap();
        operator.close().await;
    });
}

/// Without certificates, configuration and other nodes.
#[tokio::test]
async fn a_local_node_keeps_sessions() {
    const VISITS: Counter = Counter::new("visits");

    let replica = Replica::local().await.unwrap();
    replica.ready().await;
    assert!(replica.health().is_ready(), "{}", replica.health());
    let session = replica.new_session();
    session.sign_in("ada").unwrap();
    session.add(VISITS, 2).unwrap();
    session.save().await.unwrap();
    let again = replica.open(session.id().unwrap(), session.token().as_deref()).await.unwrap();
    assert_eq!((again.count(VISITS).unwrap(), again.user().unwrap().as_str()), (2, "ada"));
    again.sign_out();
    again.save().await.unwrap();
    let gone = replica.open(session.id().unwrap(), None).await.unwrap();
    assert!(!gone.exists() && !gone.is_signed_in());
    replica.stop().await.unwrap();
}

/// Starts the program as a node that is the only member of its cluster.
fn start() -> (Running, String, TempDir) {
    let folder = TempDir::new().unwrap();
    configure(folder.path());
    let address = free_address();
    let mut command = Command::new(EXAMPLES.join("counter"));
    command.arg(folder.path().join("node.toml")).arg(&address).stderr(Stdio::inherit());
    let mut running = Running(command.spawn().unwrap());
    running.until("it is healthy", || {
        let answer = ask(&address, "GET /health HTTP/1.1", "", "");
        answer.is_ok_and(|(text, _)| text.starts_with("HTTP/1.1 200"))
    });
    (running, address, folder)
}

/// Without a configuration, the program prints one clear line.
#[test]
fn the_example_says_what_is_missing() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("nowhere.toml");
    let output = Command::new(EXAMPLES.join("counter")).arg(&path).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success());
    assert_eq!(error.lines().count(), 1, "{error}");
    assert!(error.contains(path.to_str().unwrap()), "{error}");
}

/// The folder with the programs. Builds them, so that the tests never run an outdated build. With
/// the features of the whole workspace, `cargo test --workspace` has built them already.
static EXAMPLES: LazyLock<PathBuf> = LazyLock::new(|| {
    let mut cargo = Command::new(env!("CARGO"));
    // ring watches these variables, so a nested cargo would rebuild it and its dependents.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text == "CARGO_MANIFEST_DIR" {
            cargo.env_remove(name);
        }
    }
    let build = cargo
        .args(["build", "--quiet", "--offline", "--workspace"])
        .args(
            ["counter", "login", "cart", "job", "devices", "chat", "jwt"]
                .map(|name| format!("--example={name}")),
        )
        .status();
    assert!(build.unwrap().success());
    let tests = std::env::current_exe().unwrap();
    // target/PROFILE/deps/THIS
    let target = tests.ancestors().nth(3).unwrap();
    target.join("debug/examples")
});

fn configure(folder: &Path) {
    let ca = Ca::create(&"shop".parse().unwrap(), Validity::days(2)).unwrap();
    let node = ca.node(&"n1".parse().unwrap(), Validity::days(1)).unwrap();
    let operator = ca.operator(&"ann".parse().unwrap(), Validity::days(1)).unwrap();
    let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let config = format!(
        "node = {{ listen = \"127.0.0.1:{port}\", drain_grace = \"10ms\" }}\n\
         cluster = {{ name = \"shop\", members = {{ n1 = \"127.0.0.1:{port}\" }} }}\n\
         replication = {{ ack = \"local\" }}\n"
    );
    fs::write(folder.join("ca.pem"), &ca.files().cert_pem).unwrap();
    fs::write(folder.join("node.pem"), &node.cert_pem).unwrap();
    fs::write(folder.join("ann.pem"), &operator.cert_pem).unwrap();
    for (name, secret) in [
        ("node.key", node.key_pem),
        ("ann.key", operator.key_pem),
        ("token.keys", generate_token_key()),
    ] {
        fs::write(folder.join(name), secret).unwrap();
        fs::set_permissions(folder.join(name), Permissions::from_mode(0o600)).unwrap();
    }
    fs::write(folder.join("node.toml"), config).unwrap();
}

fn free_address() -> String {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
}

/// The running program. It is stopped at the end of the test.
struct Running(Child);

impl Running {
    fn terminate(&self) {
        let pid = self.0.id().to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
    }

    fn until(&mut self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + TIME_LIMIT;
        while !condition() {
            assert!(self.0.try_wait().unwrap().is_none(), "the process exited");
            assert!(Instant::now() < deadline, "no success in {TIME_LIMIT:?}: {what}");
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a request. Returns the whole response, and its cookies in the form of a request header.
fn ask(address: &str, line: &str, cookies: &str, body: &str) -> std::io::Result<(String, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIME_LIMIT))?;
    let length = body.len();
    write!(
        stream,
        "{line}\r\nHost: localhost\r\nConnection: close\r\nCookie: {cookies}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n\r\n{body}"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let set = answer.lines().filter_map(|line| line.strip_prefix("set-cookie: "));
    let pairs: Vec<&str> = set.filter_map(|cookie| cookie.split(';').next()).collect();
    let pairs = pairs.join("; ");
    Ok((answer, pairs))
}
