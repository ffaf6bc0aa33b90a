//! `demo`: a visitor does not notice when nodes fail, and no process or file is left afterwards.

use std::net::SocketAddr;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use test_support::client::{Client, Response};
use test_support::ports::free_port_range;
use test_support::process::Process;
use test_support::wait::{run_for, wait_until};

use super::support::{exit_code, program, refused};

/// A demo with all nodes up.
struct Demo {
    running: Process,
    page: SocketAddr,
    token: String,
    /// The parent of its temporary folder, which stays if the demo is killed.
    folder: TempDir,
}

impl Demo {
    fn start(nodes: usize) -> Self {
        Self::with(nodes, "all-to-all")
    }

    fn with(nodes: usize, mode: &str) -> Self {
        // Another test could take a port that the system has chosen, while its node is down.
        let page = free_port_range(u16::try_from(nodes).unwrap() + 1).unwrap().to_string();
        let nodes = nodes.to_string();
        let folder = tempfile::tempdir().unwrap();
        let mut command = program(["demo", "--nodes", &nodes, "--mode", mode, "--http", &page]);
        let running = Process::start(command.env("TMPDIR", folder.path())).unwrap();
        let line = running.wait_for_line("http://").unwrap();
        let address = line.split("http://").nth(1).unwrap().trim_end_matches('/');
        let page: SocketAddr = address.parse().unwrap();
        let document = Client::new().get(page, "/").unwrap().body;
        let token = document.split("data-token=\"").nth(1).unwrap().split('"').next().unwrap();
        let demo = Self { running, page, token: token.to_owned(), folder };
        wait_until("all nodes up", || demo.nodes().iter().all(is_up)).unwrap();
        demo
    }

    fn nodes(&self) -> Vec<Value> {
        let mut client = Client::new().with_headers(&[("Demo-Token", &self.token)]);
        let state = client.get(self.page, "/demo/state").unwrap().json().unwrap();
        state["nodes"].as_array().unwrap().clone()
    }

    fn node(&self, name: &str) -> Value {
        self.nodes().into_iter().find(|node| node["name"] == name).unwrap()
    }

    fn pids(&self) -> Vec<i64> {
        self.nodes().iter().filter_map(|node| node["pid"].as_i64()).collect()
    }

    fn press(&self, node: &str, action: &str) -> u16 {
        let mut client = Client::new().with_headers(&[("Demo-Token", &self.token)]);
        client.post(self.page, &format!("/demo/nodes/{node}/{action}"), "").unwrap().status
    }
}

fn is_up(node: &Value) -> bool {
    node["phase"] == "up" && node["answers"] == true
}

/// Returns false for a zombie as well.
#[cfg(target_os = "linux")]
fn is_running(pid: i64) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    status.rsplit(')').next().is_some_and(|rest| !rest.trim().is_empty() && !rest.starts_with(" Z"))
}

#[cfg(not(target_os = "linux"))]
fn is_running(pid: i64) -> bool {
    let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
    rustix::process::test_kill_process(pid).is_ok()
}

/// A visitor of the page.
struct Visitor<'a> {
    client: Client,
    demo: &'a Demo,
    csrf: String,
    /// The node that answered last, and the nodes that were skipped.
    served_by: String,
    skipped: String,
}

impl<'a> Visitor<'a> {
    fn new(demo: &'a Demo) -> Self {
        let mut visitor = Self {
            client: Client::new().with_headers(&[("Accept", "application/json")]),
            demo,
            csrf: String::new(),
            served_by: String::new(),
            skipped: String::new(),
        };
        visitor.get_state();
        visitor
    }

    fn choose(&mut self, node: &str) {
        let headers = [("Accept", "application/json"), ("Demo-Node", node)];
        self.client = Client::with_jar(self.client.jar.clone()).with_headers(&headers);
    }

    fn get_state(&mut self) -> Value {
        let answer = self.client.get(self.demo.page, "/shop/state").unwrap();
        self.record(&answer)
    }

    fn send(&mut self, form: &str, fields: &str) -> Value {
        let body = format!("csrf={}&{fields}", self.csrf);
        let answer = self.client.post(self.demo.page, &format!("/shop/{form}"), &body).unwrap();
        self.record(&answer)
    }

    fn record(&mut self, answer: &Response) -> Value {
        assert_eq!(answer.status, 200, "{answer:?}");
        self.served_by = answer.header("replica-node").unwrap().to_owned();
        self.skipped = answer.header("demo-passed").unwrap_or_default().to_owned();
        let shop = answer.json().unwrap();
        self.csrf = shop["csrf"].as_str().unwrap().to_owned();
        shop
    }
}

#[test]
fn a_session_survives_killed_paused_and_restarted_nodes() {
    let demo = Demo::start(3);
    let mut visitor = Visitor::new(&demo);
    visitor.send("login", "user=ada");
    visitor.send("add", "item=apples");
    let shop = visitor.send("visit", "");
    assert_eq!((&shop["user"], &shop["visits"]), (&"ada".into(), &1.into()));

    let first = visitor.served_by.clone();
    assert_eq!(demo.press(&first, "kill"), 200);
    visitor.choose(&first);
    let shop = visitor.send("visit", "");
    assert_eq!((&shop["user"], &shop["visits"]), (&"ada".into(), &2.into()));
    assert_ne!(visitor.served_by, first);
    assert!(visitor.skipped.starts_with(&first), "{}", visitor.skipped);

    let second = visitor.served_by.clone();
    assert_eq!(demo.press(&second, "pause"), 200);
    visitor.choose(&second);
    let shop = visitor.send("add", "item=bread");
    assert_eq!(shop["cart"], serde_json::json!(["apples", "bread"]));
    assert_eq!(demo.press(&second, "resume"), 200);

    assert_eq!(demo.press(&first, "restart"), 200);
    wait_until("up again", || is_up(&demo.node(&first))).unwrap();
    visitor.choose(&first);
    let shop = visitor.get_state();
    assert_eq!(visitor.served_by, first);
    assert_eq!((&shop["user"], &shop["visits"]), (&"ada".into(), &2.into()));
    assert_eq!(shop["cart"], serde_json::json!(["apples", "bread"]));
}

#[test]
fn a_session_survives_the_kill_of_all_nodes() {
    let demo = Demo::with(3, "primary-backup");
    let mut visitor = Visitor::new(&demo);
    visitor.send("login", "user=ada");
    // A crash may lose the writes of this time.
    run_for(Duration::from_secs(1));
    let before = demo.pids();
    assert_eq!(Client::new().post(demo.page, "/demo/full-stop", "").unwrap().status, 403);
    let mut page = Client::new().with_headers(&[("Demo-Token", &demo.token)]);
    assert_eq!(page.post(demo.page, "/demo/full-stop", "").unwrap().status, 200);
    wait_until("all nodes up", || demo.nodes().iter().all(is_up)).unwrap();
    assert!(demo.pids().iter().all(|pid| !before.contains(pid)));
    assert_eq!(visitor.get_state()["user"], "ada");
}

#[test]
fn each_node_serves_in_turn() {
    let demo = Demo::start(3);
    let mut visitor = Visitor::new(&demo);
    let mut served = std::collections::BTreeSet::new();
    for _ in 0..3 {
        visitor.get_state();
        served.insert(visitor.served_by.clone());
    }
    assert_eq!(served.len(), 3);
}

#[test]
fn each_node_says_whether_it_holds_the_session() {
    let demo = Demo::with(3, "primary-backup");
    let mut visitor = Visitor::new(&demo);
    visitor.send("login", "user=ada");
    let mut is_held_by = |node: &str| {
        visitor.choose(node);
        let answer = visitor.client.get(demo.page, "/shop/held").unwrap();
        assert_eq!(answer.header("replica-node"), Some(node));
        answer.json().unwrap() == true
    };
    wait_until("a primary and its backup hold the session", || {
        ["n1", "n2", "n3"].into_iter().filter(|node| is_held_by(node)).count() == 2
    })
    .unwrap();
    assert_eq!(Client::new().get(demo.page, "/shop/held").unwrap().json().unwrap(), false);
}

#[test]
fn a_node_says_what_it_waits_for_before_it_is_ready() {
    let demo = Demo::start(2);
    assert_eq!(demo.press("n1", "kill"), 200);
    wait_until("n1 is dead", || demo.node("n1")["phase"] == "dead").unwrap();
    // While n2 is paused, n1 cannot catch up.
    assert_eq!(demo.press("n2", "pause"), 200);
    assert_eq!(demo.press("n1", "restart"), 200);
    wait_until("n1 says that it is starting", || {
        let node = demo.node("n1");
        let health = node["status"]["health"].as_str().unwrap_or_default();
        node["phase"] == "starting" && node["answers"] == true && health.starts_with("starting: ")
    })
    .unwrap();
    assert_eq!(demo.press("n2", "resume"), 200);
    wait_until("n1 has caught up", || is_up(&demo.node("n1"))).unwrap();
}

#[test]
fn a_button_needs_the_right_token_host_and_origin() {
    let demo = Demo::start(1);
    let kill = |headers: &[(&str, &str)]| {
        Client::new().with_headers(headers).post(demo.page, "/demo/nodes/n1/kill", "").unwrap()
    };
    let status = |headers: &[(&str, &str)]| kill(headers).status;
    let (token, page) = (demo.token.as_str(), demo.page);
    assert_eq!(status(&[]), 403);
    assert_eq!(Client::new().get(page, "/demo/state").unwrap().status, 403);
    let answer = kill(&[("Demo-Token", "0123456789abcdef0123456789abcdef")]);
    assert!(answer.status == 403 && answer.body.contains("reload the page"), "{answer:?}");
    let answer = kill(&[("Demo-Token", token), ("Origin", "http://evil.example")]);
    assert!(answer.status == 403 && answer.body.contains("another origin"), "{answer:?}");
    let evil = format!("evil.example:{}", page.port());
    assert_eq!(status(&[("Demo-Token", token), ("Host", &evil)]), 421);
    assert!(is_up(&demo.node("n1")));
    let mut rebound = Client::new().with_headers(&[("Host", &evil)]);
    for path in ["/", "/demo/state", "/shop/state"] {
        let answer = rebound.get(page, path).unwrap();
        assert_eq!(answer.status, 421, "{path}");
        assert_eq!(answer.header("access-control-allow-origin"), None);
    }
    assert_eq!(status(&[("Demo-Token", token), ("Origin", &format!("http://{page}"))]), 200);
    assert_eq!(demo.press("n1", "dance"), 404);
    assert_eq!(demo.press("n9", "kill"), 404);
}

#[test]
fn the_page_is_complete_and_loads_no_external_resources() {
    let demo = Demo::start(1);
    let page = Client::new().get(demo.page, "/").unwrap();
    assert!(!page.body.contains("{{"), "a placeholder is left");
    let elsewhere = ["src=", "@import", "url(", "//cdn"];
    assert!(elsewhere.iter().all(|mark| !page.body.contains(mark)));
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'"), "{policy}");
}

#[test]
fn ctrl_c_or_a_closed_terminal_ends_every_process() {
    for signal in [Signal::INT, Signal::HUP] {
        let mut demo = Demo::start(3);
        assert_eq!(demo.press("n2", "pause"), 200);
        let pids = demo.pids();
        demo.running.signal(signal).unwrap();
        assert_eq!(exit_code(&mut demo.running), Some(0), "{signal:?}");
        assert!(pids.iter().all(|pid| !is_running(*pid)));
        assert_eq!(std::fs::read_dir(demo.folder.path()).unwrap().count(), 0);
    }
}

#[test]
fn no_node_outlives_a_demonstration_that_was_killed() {
    let mut demo = Demo::start(3);
    let pids = demo.pids();
    demo.running.signal(Signal::KILL).unwrap();
    assert_eq!(exit_code(&mut demo.running), None);
    wait_until("no node is left", || pids.iter().all(|pid| !is_running(*pid))).unwrap();
}

#[test]
fn an_unknown_mode_is_reported_in_one_line() {
    let printed = refused(&mut program(["demo", "--mode", "primary"]));
    assert!(printed.contains("--mode primary") && printed.contains("all-to-all"), "{printed}");
}
