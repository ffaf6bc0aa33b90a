//! `sessions list`, `end`, `count` and `explain`.

use std::io::{Seek as _, Write as _};
use std::net::SocketAddr;
use std::process::Command;

use replica::{Config, Replica};
use serde_json::{Value, json};
use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{self, Process, Signal};
use test_support::program::ready_field;
use test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::support::{Cluster, edit, program, refused, run_ok, wait_until_ready};

/// How an operator reaches one node.
pub struct Operator {
    pub node: String,
    /// The secret, or else the folder of a certificate.
    pub proof: Result<String, String>,
}

impl Operator {
    pub fn command(&self, args: &[&str], input: &str) -> Command {
        let mut command = program(["sessions", "--node", &self.node]);
        match &self.proof {
            Ok(secret) => command.env("REPLICA__CLUSTER__SECRET", secret),
            Err(folder) => command.args(["--as", folder]),
        };
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(input.as_bytes()).unwrap();
        file.rewind().unwrap();
        command.args(args).stdin(file);
        command
    }

    pub fn text(&self, args: &[&str], input: &str) -> String {
        process::run(&mut self.command(args, input)).unwrap()
    }

    pub fn json(&self, args: &[&str], input: &str) -> Value {
        serde_json::from_str(&self.text(&[args, &["--json"]].concat(), input)).unwrap()
    }

    fn explain(&self, client: &Client) -> Value {
        self.json(&["explain"], &format!("Cookie: {}\n", client.jar.header()))[0].clone()
    }
}

/// Starts the nodes of a cluster with certificate files.
pub fn start_all(
    cluster: &Cluster,
    nodes: usize,
) -> (Vec<Process>, Vec<SocketAddr>, Vec<Operator>) {
    let [ca, out] = ["ca", "ann"].map(|name| cluster.path(name).to_str().unwrap().to_owned());
    run_ok(["cert", "operator", "ann", "--ca", &ca, "--out", &out]);
    let start = |number| {
        let mut command = cluster.node(&format!("n{number}"));
        Process::start(command.env("REPLICA__REPLICATION__ACK", "all")).unwrap()
    };
    let nodes: Vec<Process> = (1..=nodes).map(start).collect();
    let addresses = |node: &Process| {
        let ready = node.wait_for_line("ready ").unwrap();
        let http: SocketAddr = ready_field(&ready, "http").unwrap().parse().unwrap();
        let node = ready_field(&ready, "quic").unwrap().to_owned();
        (http, Operator { node, proof: Err(out.clone()) })
    };
    let (http, operators) = nodes.iter().map(addresses).unzip();
    (nodes, http, operators)
}

pub fn wait_until_connected(nodes: &[SocketAddr]) {
    for http in nodes {
        wait_until("all nodes are members", || {
            let status = Client::new().get(*http, "/status.json").unwrap().json().unwrap();
            let peers = status["peers"].as_array().unwrap();
            peers.iter().filter(|peer| peer["reachable"] == true).count() == nodes.len() - 1
                && status["is_in_transition"] == false
        })
        .unwrap();
    }
}

fn copies(explained: &Value) -> Vec<&str> {
    let nodes = explained["nodes"].as_array().unwrap();
    nodes.iter().map(|node| node["copy"].as_str().unwrap()).collect()
}

/// `owners` nodes of three hold each session.
fn an_operator_finds_and_ends_sessions(cluster: &Cluster, owners: usize) {
    let (nodes, http, operators) = start_all(cluster, 3);
    wait_until_connected(&http);
    let mut ada = [0, 1, 2].map(|node| Client::logged_in(http[node], "ada").unwrap());
    ada[0].get_ok(http[0], "/set?k=card&v=4111-1111").unwrap();
    let mut others: Vec<Client> =
        (0..20).map(|user| Client::logged_in(http[0], &format!("u{user}")).unwrap()).collect();
    let mut bob = Client::new();
    bob.get_ok(http[1], "/remember?user=bob").unwrap();

    let counted = json!({
        "sessions": 24, "signed_in": 24, "users": 22, "refresh_tokens": 1, "slots_missing": 0
    });
    for operator in &operators {
        assert_eq!(operator.json(&["count"], ""), counted);
        assert_eq!(operator.json(&["list", "--user", "ada"], "").as_array().unwrap().len(), 3);
        let alive = operator.explain(&ada[0]);
        assert_eq!([&alive["state"], &alive["user"], &alive["token"]], ["alive", "ada", "valid"]);
        assert!(alive["expires"].as_str() > alive["last_access"].as_str(), "{alive}");
        assert_eq!(copies(&alive), vec!["current"; owners], "{alive}");
        let shown = alive.to_string();
        assert!(!shown.contains("4111") && ada[0].jar.values().all(|it| !shown.contains(it)));
    }
    let remembered = operators[0].text(&["explain"], &bob.jar.header());
    assert!(remembered.starts_with("session ") && remembered.contains("\nrefresh token "));

    let handle = operators[0].explain(&ada[0])["handle"].as_str().unwrap().to_owned();
    let wrong_user =
        refused(&mut operators[1].command(&["end", "--user=u0", "--handle", &handle], ""));
    assert!(wrong_user.contains("\"u0\" has no such session"), "{wrong_user}");
    let ended = operators[1].text(&["end", "--user", "ada", "--handle", &handle], "");
    assert_eq!(ended, "ended 1 session of \"ada\"\n");
    let status = |client: &mut Client| client.get(http[2], "/count").unwrap().status;
    let jar = ada[0].jar.clone();
    assert_eq!(ada.each_mut().map(status), [401, 200, 200]);
    let forced = operators[2].explain(&Client::with_jar(jar));
    assert_eq!([&forced["state"], &forced["reason"]], ["ended", "forced"]);
    assert_eq!(copies(&forced), vec!["ended"; owners]);

    assert_eq!(operators[2].json(&["end", "--user", "ada"], "")["ended"], 2);
    assert_eq!(ada.each_mut().map(status), [401; 3]);
    assert_eq!(status(&mut others[0]), 200);
    let logged = nodes[2].wait_for_error(r#"action="end-user" sessions=2"#).unwrap();
    assert!(logged.contains(r#"operator="ann""#) && !logged.contains("ada"), "{logged}");

    let before = Client::with_jar(others[0].jar.clone());
    others[0].get_ok(http[0], "/logout").unwrap();
    assert_eq!(operators[1].explain(&before)["reason"], "logout");
}

#[test]
fn any_node_of_all_to_all_answers() {
    an_operator_finds_and_ends_sessions(&Cluster::fixed(3), 3);
}

#[test]
fn any_node_of_primary_backup_answers() {
    an_operator_finds_and_ends_sessions(&Cluster::with(3, &["--mode=Primary_Backup"]), 2);
}

#[test]
fn a_silent_node_is_named() {
    let cluster = Cluster::fixed(2);
    let (mut nodes, http, operators) = start_all(&cluster, 2);
    let ada = Client::logged_in(http[0], "ada").unwrap();
    nodes[1].kill().unwrap();
    let explained = operators[0].explain(&ada);
    assert_eq!(copies(&explained), ["current", "unknown"]);
    assert!(explained["nodes"][1]["error"].as_str().unwrap().starts_with("no answer from"));
    expect_unconfirmed_end(&operators[0], "ended 1 session", "n2");
}

#[test]
fn the_end_of_a_user_fails_until_a_node_that_the_others_have_removed_is_back() {
    let cluster = Cluster::new(3);
    let (nodes, http, operators) = start_all(&cluster, 3);
    wait_until_connected(&http);
    let mut ada = Client::logged_in(http[0], "ada").unwrap();
    nodes[2].pause().unwrap();
    expect_unconfirmed_end(&operators[0], "ended 1 session", "n3");
    assert_eq!(ada.get(http[0], "/count").unwrap().status, 401);
    let has_two_members = || {
        let metrics = Client::new().get_ok(http[0], "/metrics").unwrap().body;
        metrics.contains("\nreplica_members 2\n")
    };
    wait_until("n3 is removed", has_two_members).unwrap();
    expect_unconfirmed_end(&operators[0], "has no sessions", "n3");
    nodes[0].wait_for_error(r#"action="end-user" sessions=0 outcome="failed""#).unwrap();

    nodes[2].signal(Signal::CONT).unwrap();
    let succeeds = || process::run(&mut operators[0].command(&["end", "--user=ada"], "")).is_ok();
    wait_until("the command succeeds", succeeds).unwrap();
}

fn expect_unconfirmed_end(operator: &Operator, summary: &str, silent: &str) {
    let output = process::output(&mut operator.command(&["end", "--user=ada"], "")).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains(&format!("no answer from {silent}")), "{errors}");
    assert!(String::from_utf8(output.stdout).unwrap().contains(summary));
}

#[test]
fn a_session_that_a_restart_has_lost_is_explained() {
    let cluster = Cluster::new(1);
    edit(&cluster.config("n1"), "dir = \"sessions\"", "enabled = false");
    let (mut nodes, http, operators) = start_all(&cluster, 1);
    let ada = Client::logged_in(http[0], "ada").unwrap();
    nodes[0].kill().unwrap();
    let restarted = Process::start(&mut cluster.node("n1")).unwrap();
    wait_until_ready(&restarted);
    let lost = wait_for("an answer", || {
        Some(operators[0].explain(&ada)).filter(|it| it["state"] != "unavailable")
    });
    assert_eq!(lost.unwrap()["state"], "lost");
    let id = ada.jar.values().next().unwrap();
    assert_eq!(operators[0].json(&["explain"], id)[0]["state"], "unknown");
}

#[test]
fn an_application_with_a_secret_and_a_namespace_needs_no_code() {
    const NAME: &str = "eve\u{1b}[2J\u{9b}";

    let (secret, address) = (replica::config::generate_secret(), free_udp_ports(1).unwrap()[0]);
    let text = format!("node.listen = \"{address}\"\n[cluster]\nseeds = []\nsecret = \"{secret}\"");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_replica, id) = runtime.block_on(async {
        let replica = Replica::start(Config::from_toml(&text, "").unwrap()).await.unwrap();
        tokio::time::timeout(TIMEOUT, replica.ready()).await.expect("the node becomes ready");
        let session = replica.namespace("admin").new_session();
        session.sign_in(NAME).unwrap();
        session.set_label("Firefox\r\n\u{1b}]0;x\u{7}").unwrap();
        session.save().await.unwrap();
        (replica, session.id().unwrap().to_cookie())
    });
    let operator = Operator { node: address.to_string(), proof: Ok(secret) };
    let list = ["list", "--user", NAME, "--namespace", "admin"];
    for args in [&list[..], &list[..3], &["explain"]] {
        for format in [&[][..], &["--json"]] {
            let shown = operator.text(&[args, format].concat(), &id);
            assert!(shown.chars().all(|it| it == '\n' || !it.is_control()), "{shown:?}");
        }
    }
    assert!(operator.text(&list, "").contains(r#"  "Firefox\r\n\u{1b}]0;x\u{7}""#));
    assert!(operator.text(&list[..3], "").contains("has no sessions"));
    let handle = operator.json(&list, "")[0]["handle"].as_str().unwrap().to_owned();
    let explained = &operator.json(&["explain"], &handle)[0];
    assert_eq!([&explained["user"], &explained["namespace"]], [NAME, "admin"]);

    let too_long = "x".repeat(40_000);
    for (args, input, cause) in [
        (&["list", "--user", ""][..], "", "bytes"),
        (&["list", "--user", "a", "--namespace", "a b"], "", "not a valid namespace"),
        (
            &["end", "--user", NAME, "--namespace", "admin", "--handle", ""],
            "",
            "invalid session handle",
        ),
        (&["explain"], "lang=de", "names no session"),
        (&["explain"], &too_long, "longer than 32768 bytes"),
    ] {
        let printed = refused(&mut operator.command(args, input));
        assert!(printed.contains(cause), "{printed}");
    }
    assert_eq!(operator.json(&["end", "--user", NAME, "--namespace", "admin"], "")["ended"], 1);
}

#[test]
fn sessions_of_a_store_time_out_and_their_cookies_are_not_printed() {
    let (secret, address) = (replica::config::generate_secret(), free_udp_ports(1).unwrap()[0]);
    let text = format!("node.listen = \"{address}\"\n[cluster]\nseeds = []\nsecret = \"{secret}\"");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let config = Config::from_toml(&text, "").unwrap();
    let replica = runtime.block_on(Replica::start(config)).unwrap();
    runtime.block_on(replica.ready());
    let operator = Operator { node: address.to_string(), proof: Ok(secret) };
    for (expiry, state) in [(i64::MAX, "alive"), (1_000, "expired"), (-1, "expired")] {
        let id = runtime.block_on(async {
            let session = replica.new_session();
            session.set(replica::Register::<i64>::new("replica.expiry"), expiry).unwrap();
            session.save().await.unwrap();
            session.id().unwrap().to_cookie()
        });
        assert_eq!(operator.json(&["explain"], &id)[0]["state"], state);
        assert_eq!(operator.json(&["count"], "")["sessions"], 1);
    }
    let cookie = "MDEyMzQ1Njc4OWFiY2RlZg";
    for args in [&["explain"][..], &["explain", "--json"]] {
        let shown = operator.text(args, &format!("Cookie: id={cookie}"));
        assert!(shown.contains("unknown") && !shown.contains(cookie), "{shown}");
    }
}
