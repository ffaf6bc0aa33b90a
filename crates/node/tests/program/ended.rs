//! `sessions ended`, and the metric that counts ends.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use replica::operate::{merge_ends, read_answer};
use replica::{Config, Register, Replica, Session};
use serde_json::{Value, json};
use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{self, Process};
use test_support::wait::{wait_for, wait_until};
use tokio::runtime::Runtime;

use super::sessions::{Operator, start_all, wait_until_connected};
use super::support::{Cluster, refused, wait_until_ready};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// One field of each item in a list.
pub fn each<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap()).collect()
}

/// The counts of the nodes together, by the labels of the metric. Those that are 0 are left out.
pub fn counts(http: &[SocketAddr]) -> Value {
    let mut sums: BTreeMap<String, u64> = BTreeMap::new();
    for http in http {
        for line in Client::new().get_ok(*http, "/metrics").unwrap().body.lines() {
            let Some(series) = line.strip_prefix("replica_session_ends_total{kind=\"") else {
                continue;
            };
            let (labels, count) = series.split_once("\"} ").unwrap();
            let labels = labels.replace("\",cause=\"", " ");
            *sums.entry(labels).or_default() += count.parse::<u64>().unwrap();
        }
    }
    sums.retain(|_, count| *count > 0);
    json!(sums)
}

fn ends_of(operator: &Operator, user: &str) -> Value {
    operator.json(&["ended", "--user", user], "")
}

/// The answer, and the error of a command that has not heard from all members.
fn partial_ends_of(operator: &Operator, user: &str) -> (Value, String) {
    let output =
        process::output(&mut operator.command(&["ended", "--json", "--user", user], "")).unwrap();
    assert_eq!(output.status.code(), Some(1));
    (serde_json::from_slice(&output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

fn any_node_names_each_end_once(cluster: &Cluster) {
    let (_nodes, http, operators) = start_all(cluster, 3);
    wait_until_connected(&http);
    let mut cookies = Vec::new();
    // In `primary-backup`, one of the nodes has no copy of ada's sessions.
    for (at, operator) in http.iter().zip(&operators) {
        let mut ada = Client::logged_in(*at, "ada").unwrap();
        cookies.extend(ada.jar.values().map(str::to_owned));
        ada.get_ok(*at, "/login?user=ada").unwrap();
        ada.get_ok(*at, "/logout").unwrap();
        Client::logged_in(*at, "ada").unwrap();
        operator.text(&["end", "--user", "ada"], "");
    }
    Client::logged_in(http[0], "bob").unwrap().get_ok(http[1], "/logout").unwrap();

    for operator in &operators {
        let answer = ends_of(operator, "ada");
        assert_eq!(each(&answer["ends"], "cause"), ["operator", "logout", "replaced"].repeat(3));
        assert_eq!(answer["unanswered"], json!([]));
        assert!(cookies.iter().all(|cookie| !answer.to_string().contains(cookie)), "{answer}");
    }
    let expected =
        json!({ "signed_in logout": 4, "signed_in operator": 3, "signed_in replaced": 3 });
    assert_eq!(counts(&http), expected);
    let by_cookie = operators[0].json(&["ended"], &format!("Cookie: session={}", cookies[0]));
    assert_eq!(each(&by_cookie["ends"], "cause"), ["replaced"]);
}

#[test]
fn any_node_of_all_to_all_names_each_end_once() {
    any_node_names_each_end_once(&Cluster::fixed(3));
}

#[test]
fn any_node_of_primary_backup_names_each_end_once() {
    any_node_names_each_end_once(&Cluster::with(3, &["--mode=primary-backup"]));
}

#[test]
fn an_end_outlasts_its_node_and_the_answer_says_what_is_missing() {
    let cluster = Cluster::fixed(2);
    let (mut nodes, http, operators) = start_all(&cluster, 2);
    wait_until_connected(&http);
    Client::logged_in(http[1], "ada").unwrap();
    operators[1].text(&["end", "--user", "ada"], "");
    let before = ends_of(&operators[0], "ada");
    assert_eq!(each(&before["ends"], "cause"), ["operator"]);
    assert_eq!(each(&before["gaps"], "cause"), ["started"]);

    nodes[1].kill().unwrap();
    let (answer, error) = partial_ends_of(&operators[0], "ada");
    assert_eq!(each(&answer["ends"], "cause"), ["forced"]);
    assert_eq!(each(&answer["unanswered"], "node"), ["n2"]);
    assert!(error.contains("the list may be incomplete without n2 (no answer from"), "{error}");

    let restarted = Process::start(&mut cluster.node("n2")).unwrap();
    wait_until_connected(&[http[0], wait_until_ready(&restarted)]);
    let text = operators[1].text(&["ended", "--user", "ada"], "");
    for words in
        ["forced: the application or", "missing: n2 started then", "a node stopped or left"]
    {
        assert!(text.contains(words), "{text}");
    }
}

#[test]
fn a_node_that_refuses_makes_the_answer_incomplete() {
    let answers = [
        ("n1".to_owned(), Ok(json!({ "since": 0, "ends": [], "gaps": [] }))),
        ("n2".to_owned(), read_answer(br#"{"Err":"it has stopped"}"#)),
    ];
    let merged = merge_ends(answers.into());
    assert_eq!(merged["is_complete"], false);
    assert!(each(&merged["unanswered"], "error")[0].contains("it has stopped"), "{merged}");
}

/// An application with one node, whose clock a test can move.
struct Application {
    replica: Replica,
    operator: Operator,
    runtime: Runtime,
}

impl Application {
    fn start(settings: &str) -> Self {
        let secret = replica::config::generate_secret();
        let address = free_udp_ports(1).unwrap()[0];
        let text = format!(
            "node.listen = \"{address}\"\n{settings}\n[cluster]\nseeds = []\nsecret = \"{secret}\""
        );
        let runtime = Runtime::new().unwrap();
        let config = Config::from_toml(&text, "").unwrap();
        let replica = runtime.block_on(Replica::start(config)).unwrap();
        runtime.block_on(replica.ready());
        let operator = Operator { node: address.to_string(), proof: Ok(secret) };
        Self { replica, operator, runtime }
    }

    fn sign_in(&self, user: &str) -> Session {
        self.runtime.block_on(sign_in(&self.replica, user))
    }

    /// Waits until exactly one session of the user has ended, and returns that end.
    fn only_end_of(&self, user: &str) -> Value {
        let ends = wait_for("an end", || {
            let ends = ends_of(&self.operator, user)["ends"].as_array().unwrap().clone();
            (!ends.is_empty()).then_some(ends)
        });
        let [end] = ends.unwrap().try_into().unwrap();
        end
    }
}

async fn sign_in(replica: &Replica, user: &str) -> Session {
    let session = replica.new_session();
    session.sign_in(user).unwrap();
    session.save().await.unwrap();
    session
}

#[test]
fn the_application_an_operator_a_stolen_token_and_the_limit_differ() {
    let app = Application::start("session.max_per_user = 1");
    let Application { replica, operator, runtime } = &app;
    let handle = app.sign_in("application").handle().unwrap();
    assert!(runtime.block_on(replica.end_one("application", handle)).unwrap());
    let handle = app.sign_in("operator").handle().unwrap().to_string();
    operator.text(&["end", "--user", "operator", "--handle", &handle], "");
    app.sign_in("device_limit");
    app.sign_in("device_limit");
    runtime.block_on(async {
        let stolen = replica.create_refresh_token("token_reuse", DAY, "phone").await.unwrap();
        replica.advance_clock(MINUTE);
        replica.refresh(&stolen.secret()).await.unwrap();
        replica.advance_clock(MINUTE);
        replica.refresh(&stolen.secret()).await.unwrap_err();
    });
    // Each user has the name of a cause.
    for cause in ["application", "operator", "device_limit", "token_reuse"] {
        let end = app.only_end_of(cause);
        assert_eq!(end["cause"], cause);
        assert_eq!(replica.status().ends[end["kind"].as_str().unwrap()][cause], 1, "{cause}");
    }
    assert_eq!(app.only_end_of("operator")["handle"], handle);
    assert_eq!(app.only_end_of("token_reuse")["kind"], "refresh_token");
}

#[test]
fn a_sign_out_of_everybody_is_the_operators() {
    let app = Application::start("");
    app.sign_in("ada");
    assert_eq!(ends_of(&app.operator, "ada")["everybody_signed_out"], Value::Null);
    app.operator.text(&["end-everybody", "--yes"], "");
    assert_eq!(app.only_end_of("ada")["cause"], "operator");
    assert_eq!(app.replica.status().ends["signed_in"]["operator"], 1);
    let text = app.operator.text(&["ended", "--user", "bob"], "");
    assert!(text.contains("An operator signed everybody out at 2"), "{text}");
}

#[test]
fn a_timeout_has_the_time_at_which_it_passed() {
    let app = Application::start("session.idle_timeout = \"10m\"");
    let Application { replica, operator, runtime } = &app;
    let idle = app.sign_in("idle").handle().unwrap().to_string();
    let token = runtime.block_on(replica.create_refresh_token("old", 5 * MINUTE, "")).unwrap();
    let [idle, old] = [idle, token.handle().to_string()]
        .map(|handle| operator.json(&["explain"], &handle)[0].clone());
    // The store of a session library has its own expiry, and the nodes keep the session for longer.
    let stored = app.sign_in("stored");
    let expiry = stored.expires().unwrap() - 9 * MINUTE;
    let expiry_ms = expiry.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    stored.set(Register::<u128>::new("replica.expiry"), expiry_ms).unwrap();
    runtime.block_on(stored.save()).unwrap();
    replica.advance_clock(2 * MINUTE);
    let expired = app.only_end_of("stored");
    assert_eq!(expired["cause"], "expired");

    replica.advance_clock(DAY);
    wait_until("all sessions are gone", || replica.status().sessions == 0).unwrap();
    assert_eq!(app.only_end_of("stored"), expired);
    for (user, cause, explained) in [("idle", "idle_timeout", idle), ("old", "maximum_age", old)] {
        let end = app.only_end_of(user);
        assert_eq!(end["cause"], cause);
        assert_eq!([&end["began"], &end["ended"]], [&explained["created"], &explained["expires"]]);
    }
}

#[test]
fn bound_ends_period_ms() {
    let app = Application::start("");
    app.sign_in("ada");
    app.runtime.block_on(app.replica.end_all("ada")).unwrap();
    app.replica.advance_clock(7 * DAY - 10 * MINUTE);
    let answer = ends_of(&app.operator, "ada");
    assert_eq!(each(&answer["ends"], "cause"), ["application"]);
    assert_eq!(answer["since"], answer["gaps"][0]["until"]);
    assert_eq!(answer["is_complete"], false, "the node has started in the period");
    app.replica.advance_clock(20 * MINUTE);
    let answer = ends_of(&app.operator, "ada");
    assert_eq!([&answer["ends"], &answer["is_complete"]], [&json!([]), &json!(true)]);
}

/// All sessions of a user are in one shard, which keeps a sixteenth of the ends.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn bound_ends_kept_max_and_ends_answered_max() {
    let app = Application::start("");
    let end_sessions = |count: usize| {
        app.runtime.block_on(async {
            for _ in 0..count {
                sign_in(&app.replica, "robot").await;
            }
            app.replica.end_all("robot").await.unwrap();
        });
        ends_of(&app.operator, "robot")
    };
    assert_eq!(each(&end_sessions(1_000)["gaps"], "cause"), ["started"]);
    let answer = end_sessions(131_072 / 16 - 1_000);
    assert_eq!(each(&answer["gaps"], "cause"), ["started", "too_many"]);
    assert_eq!(answer["ends"].as_array().unwrap().len(), 1_000);
    assert_eq!(each(&end_sessions(1)["gaps"], "cause"), ["started", "memory", "too_many"]);

    app.sign_in("robot");
    app.operator.text(&["end-everybody", "--yes"], "");
    let answer = ends_of(&app.operator, "robot");
    assert_eq!(answer["ends"][0]["cause"], "application", "it pushes no earlier end out");
    assert!(answer["everybody_signed_out"].is_string());
}

#[test]
fn a_user_is_found_only_in_the_own_namespace_and_bad_input_is_refused() {
    let Application { replica, operator, runtime } = &Application::start("");
    let admin = replica.namespace("admin");
    runtime.block_on(async {
        sign_in(&admin, "ada").await;
        admin.end_all("ada").await.unwrap();
    });
    let found = operator.text(&["ended", "--user", "ada", "--namespace", "admin"], "");
    assert!(found.contains("signed_in      application: the application ended it"), "{found}");
    assert!(operator.text(&["ended", "--user", "ada"], "").starts_with("No end is known"));
    for (args, cause) in [
        (&["ended", "--user", ""][..], "bytes"),
        (&["ended", "--user", "a", "--namespace", "a b"], "not a valid namespace"),
        (&["ended"], "the input is empty"),
    ] {
        let printed = refused(&mut operator.command(args, " \n"));
        assert!(printed.contains(cause), "{printed}");
    }
}
