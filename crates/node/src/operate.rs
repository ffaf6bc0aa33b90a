//! Operator commands: `status`, `sessions`, `members`, `mode`, `drain`, `restore`. They
//! connect to the QUIC port of a node with the secret of the cluster, or a certificate from `cert
//! operator`. A node that runs alone has neither, and takes them on its Redis port.

mod connection;
mod drain;
mod everybody;
mod keys;
mod members;
mod restore;
mod sessions;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use replica::Config;
use replica::config::{Copies, copies, operator_from, operator_from_env};
use replica::operate::{Request, read_answer};
use serde_json::Value;
use tokio::runtime::Builder;
use tokio::time::Instant;
use transport::{ClusterName, OperatorIdentity, TlsPaths};

use crate::cli::{ModeArgs, OperateArgs};
use crate::{Result, print_line, runtime};
use connection::Operator;
pub(crate) use drain::drain;
pub(crate) use members::members;
pub(crate) use restore::restore;
use sessions::items;
pub(crate) use sessions::sessions;

/// Polling interval while a change is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Where the certificate of an operator is, unless `--as` names another folder.
const OPERATOR_FOLDER: &str = "operator";

/// Connects to a voter, because only voters change the cluster: the given node, or a voter that it
/// knows.
async fn connect_to_voter(args: &OperateArgs) -> Result<Operator> {
    let named = Operator::connect(args).await?;
    for address in voters_to_try(&ask(&named, &Request::Status).await?) {
        if let Ok(voter) = Operator::connect_at(args, &address).await {
            named.close().await;
            return Ok(voter);
        }
    }
    Ok(named)
}

async fn ask(operator: &Operator, request: &Request) -> Result<Value> {
    let answer = operator.request(request).await?;
    Ok(read_answer(&answer).map_err(|why| format!("{}: {why}", operator.node()))?)
}

/// Asks for the status of a node until `holds` accepts it, and returns that status. After `limit`,
/// the error begins with `unfinished`, and says what the node waits for.
async fn await_status(
    operator: &Operator,
    limit: Duration,
    unfinished: &str,
    holds: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let began = Instant::now();
    loop {
        let status = ask(operator, &Request::Status).await?;
        if holds(&status) {
            return Ok(status);
        }
        if began.elapsed() >= limit {
            return Err(format!(
                "{unfinished} after {} s; follow it with `replica-node status` (health of {}: {})",
                limit.as_secs(),
                operator.node(),
                text(&status["health"]).replace(char::is_control, " ")
            )
            .into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// True if the node with this status is a member of a cluster.
fn is_member(status: &Value) -> bool {
    status["incarnation"] != 0
}

/// Addresses of the voters; empty if the node with this status is one.
fn voters_to_try(status: &Value) -> Vec<String> {
    let voters = items(&status["voters"]);
    if voters.contains(&status["name"]) {
        return Vec::new();
    }
    let members = items(&status["members"]).iter();
    let voters = members.filter(|member| voters.contains(&member["name"]));
    voters.map(|voter| text(&voter["address"])).collect()
}

/// `found_file` is a configuration in the working folder, which the command has not named.
fn identity(args: &OperateArgs, found_file: Option<&Path>) -> Result<OperatorIdentity> {
    let from_secret = match (&args.certificate, &args.config) {
        (Some(_), _) => None,
        (None, Some(file)) => Config::load(file)?.operator_identity()?,
        // A file that happens to lie here must not stop a command for another node.
        (None, None) if args.node.is_some() && Path::new(OPERATOR_FOLDER).exists() => {
            operator_from_env()?
        }
        (None, None) => match operator_from(found_file) {
            Err(error) if args.node.is_some() => Some(operator_from_env()?.ok_or(error)?),
            from_file => from_file?,
        },
    };
    let Some(identity) = from_secret else {
        let folder = args.certificate.as_deref().unwrap_or_else(|| Path::new(OPERATOR_FOLDER));
        return load_identity(folder, args.cluster.as_ref());
    };
    match &args.cluster {
        Some(asked) if asked != identity.cluster() => Err(format!(
            "--cluster {asked}: the secret is used for the cluster {}; set REPLICA__CLUSTER__NAME",
            identity.cluster()
        )
        .into()),
        Some(_) | None => Ok(identity),
    }
}

/// Loads the operator's files in the folder: `NAME.pem` and its key, next to the CA certificate.
fn load_identity(folder: &Path, cluster: Option<&ClusterName>) -> Result<OperatorIdentity> {
    let missing = || {
        format!(
            "--as {0}: there is no operator certificate; create one: replica-node cert operator \
             NAME --ca DIR --out {0}; for a cluster with a secret, set REPLICA__CLUSTER__SECRET",
            folder.display()
        )
    };
    let entries = std::fs::read_dir(folder).map_err(|_| missing())?;
    let key = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "key"))
        .filter(|path| path.with_extension("pem").exists())
        .filter(|path| path.file_stem().is_some_and(|stem| stem != "ca"))
        .min()
        .ok_or_else(missing)?;
    let paths = TlsPaths { ca: folder.join("ca.pem"), cert: key.with_extension("pem"), key };
    let cluster = match cluster {
        Some(cluster) => cluster.clone(),
        None => OperatorIdentity::cluster_of(&paths.cert)?,
    };
    Ok(OperatorIdentity::load(&paths, &cluster)?)
}

/// Opens a connection and runs a command on it. Closes the connection afterwards, because a node
/// serves few operators at once, and would notice the end of this process only after a timeout.
fn run<T>(
    open: impl Future<Output = Result<Operator>>,
    command: impl AsyncFnOnce(&Operator) -> Result<T>,
) -> Result<T> {
    runtime(Builder::new_current_thread())?.block_on(async {
        let operator = open.await?;
        let done = command(&operator).await;
        operator.close().await;
        done
    })
}

/// `status`
pub(crate) fn status(args: &OperateArgs) -> Result<ExitCode> {
    run(Operator::connect(args), async |operator| {
        let status = ask(operator, &Request::Status).await?;
        print_line(&if args.json { status.to_string() } else { status_text(&status) });
        Ok(ExitCode::SUCCESS)
    })
}

/// `mode`
pub(crate) fn set_mode(args: &ModeArgs) -> Result<ExitCode> {
    let copies = copies(&args.word, args.backups)?;
    let backups = serde_json::json!((copies != Copies::All).then_some(args.backups));
    run(connect_to_voter(&args.operate), async |operator| {
        ask(operator, &Request::Resize { copies }).await?;
        let unfinished = "the change was accepted, but has not finished";
        // The node may not have heard of the change yet.
        let status = await_status(operator, args.wait, unfinished, |status| {
            status["backups"] == backups && status["is_in_transition"] == false
        })
        .await?;
        print_line(&format!(
            "the mode is now {}; also change the configuration of all nodes",
            replication(&status)
        ));
        Ok(ExitCode::SUCCESS)
    })
}

fn comma_list(list: &Value) -> String {
    items(list).iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

fn status_text(status: &Value) -> String {
    let transition = if status["is_in_transition"] == true { ", in transition" } else { "" };
    let mut lines = vec![
        format!(
            "{} of cluster {}: {}",
            text(&status["name"]),
            text(&status["cluster"]),
            text(&status["health"])
        ),
        format!("view      {}.{}{transition}", text(&status["generation"]), text(&status["epoch"])),
        format!("mode      {}", replication(status)),
        format!("wire      {}", text(&status["protocol"])),
        format!("voters    {} (leader {})", comma_list(&status["voters"]), text(&status["leader"])),
        format!(
            "holds     {} sessions, {} tombstones, {} bytes",
            text(&status["sessions"]),
            text(&status["tombstones"]),
            text(&status["bytes"])
        ),
    ];
    if let [first, ..] = items(&status["quorum"]) {
        let members = comma_list(&status["quorum"]);
        lines.push(format!("quorum    of {members} ({} is the tie-breaker)", text(first)));
    }
    if let Value::String(notice) = &status["quorum_notice"] {
        lines.push(format!("note      {notice}"));
    }
    if let Value::String(pending) = &status["pending_replication"] {
        lines.push(format!("pending   {pending}"));
    }
    for difference in items(&status["differing_settings"]) {
        lines.push(format!("differs   {}", text(difference)));
    }
    lines.extend(restore::restore_text(&status["restore"]).map(|it| format!("restore   {it}")));
    let network = &status["network"];
    if network["revocation_list"] != 0 {
        let (revoked, list) = (text(&network["revoked"]), text(&network["revocation_list"]));
        lines.push(format!("revoked   {revoked} certificates (list {list})"));
    }
    if let Value::String(problem) = &status["raft_problem"] {
        lines.push(format!("raft      {problem}"));
    }
    for refusal in items(&status["resp_refusals"]) {
        let [message, count, last] = ["message", "count", "last"].map(|key| text(&refusal[key]));
        lines.push(format!("refused   {message} (count {count}, last at {last})"));
    }
    lines.push(members_table(status));
    lines.join("\n")
}

/// The replication mode, and how many backups are possible.
fn replication(status: &Value) -> String {
    let (backups, possible) = (&status["backups"], &status["backups_possible"]);
    if backups.is_null() {
        let is_member = status["layouts"] != serde_json::json!([]);
        return if is_member { "all-to-all" } else { "-" }.to_owned();
    }
    let mode = format!("primary-backup, backups: {backups}");
    if possible == backups {
        return mode;
    }
    format!("{mode} (there are only enough nodes for {possible})")
}

fn members_table(status: &Value) -> String {
    let titles = ["MEMBER", "ADDRESS", "ZONE", "REACHABLE", "LOG", "RELEASE", "MEMORY", "LAG"];
    let mut rows = vec![titles.map(str::to_owned)];
    for member in items(&status["members"]) {
        let peer = items(&status["peers"]).iter().find(|peer| peer["name"] == member["name"]);
        let is_own = member["name"] == status["name"];
        let reachable = match peer {
            _ if is_own => "self",
            Some(peer) if peer["reachable"] == true => "yes",
            Some(_) | None => "no",
        };
        let lag = peer.map_or_else(String::new, |peer| {
            let number = |key: &str| peer[key].as_u64().unwrap_or(0);
            format!("{} sessions, {} slots", number("lag_sessions"), number("lag_slots"))
        });
        let leaving = if member["leaving"] == true { " (leaving)" } else { "" };
        let log = member["has_log"].as_bool().map_or("-", |has| if has { "yes" } else { "no" });
        rows.push([
            text(&member["name"]),
            text(&member["address"]),
            text(&member["zone"]),
            reachable.to_owned(),
            log.to_owned(),
            text(&member["release"]),
            memory(member),
            lag + leaving,
        ]);
    }
    let mut lines = vec![String::new(); rows.len()];
    for column in 0..titles.len() {
        let width = rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        for (line, row) in lines.iter_mut().zip(&rows) {
            *line = format!("{line}{:<width$} ", row[column]);
        }
    }
    lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
}

fn memory(member: &Value) -> String {
    match (member["bytes"].as_u64(), member["bytes_max"].as_u64()) {
        (Some(bytes), Some(bytes_max)) => format!("{}/{} MiB", bytes >> 20, bytes_max >> 20),
        _ => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_columns_fit_the_names_of_pods() {
        let pod = "checkout-service-replica-7c9f8d6b54-x2x9z";
        let members = json!([
            { "name": "n1", "address": "[::1]:7001", "zone": "europe", "release": "0.3.2" },
            {
                "name": pod,
                "address": "[fd00:10:244:1a2b:3c4d::17]:7001",
                "zone": "europe-west3-a",
                "release": "0.3.3"
            },
        ]);
        let table = members_table(&json!({ "name": pod, "members": members }));
        let lines: Vec<&str> = table.lines().collect();
        for (title, cell) in [("ADDRESS", "["), ("ZONE", "europe"), ("RELEASE", "0.3")] {
            for member in [lines[1], lines[2]] {
                assert_eq!(member.find(cell), lines[0].find(title), "{table}");
            }
        }
    }

    #[test]
    fn a_non_voter_redirects_to_the_voters() {
        let member = |name: &str| json!({ "name": name, "address": format!("{name}:7001") });
        let status = |name: &str| {
            let members = ["n1", "n2", "n3"].map(member);
            json!({ "name": name, "voters": ["n1", "n3"], "members": members })
        };
        assert_eq!(voters_to_try(&status("n2")), ["n1:7001", "n3:7001"]);
        assert!(voters_to_try(&status("n1")).is_empty());
        assert!(voters_to_try(&json!({ "name": "n1" })).is_empty());
    }
}
