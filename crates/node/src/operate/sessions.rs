//! `replica-node sessions`: lists, ends, counts and explains sessions.

mod ended;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::process::ExitCode;

use futures_util::future::join_all;
use replica::operate::{
    Answer, Holding, Request, SLOTS, SessionCount, SessionRequest, describe_holdings,
};
use serde_json::{Value, json};

use super::{Operator, ask, everybody, keys, run, text};
use crate::cli::{OperateArgs, SessionsCommand, UserArgs};
use crate::{Result, print_line};

/// Longest input of `explain` and `ended`, in bytes. Servers accept less in the headers of a request.
const INPUT_BYTES_MAX: usize = 32 << 10;

/// `sessions` and its subcommands
pub(crate) fn sessions(args: &OperateArgs, command: &SessionsCommand) -> Result<ExitCode> {
    if let SessionsCommand::EndEverybody(command) = command {
        return everybody::end_everybody(args, command);
    }
    // Before connecting: a node disconnects an operator who is slow to paste.
    let has_input =
        matches!(command, SessionsCommand::Explain | SessionsCommand::Ended { user: None, .. });
    let cookies = if has_input { read_input()? } else { String::new() };
    run(Operator::connect(args), async |operator| {
        match command {
            SessionsCommand::List(UserArgs { keys: Some(prefix), .. }) => {
                keys::list(args, operator, prefix).await?;
            }
            SessionsCommand::End { user: UserArgs { keys: Some(prefix), .. }, handle, yes } => {
                match handle {
                    Some(handle) => keys::end_one(args, operator, prefix, handle).await?,
                    None if *yes => keys::end_all(args, operator, prefix).await?,
                    None => return Err(keys::UNCONFIRMED.into()),
                }
            }
            SessionsCommand::List(user) => list(args, operator, user).await?,
            SessionsCommand::End { user, handle, .. } => {
                end(args, operator, user, handle.clone()).await?;
            }
            SessionsCommand::EndEverybody(_) => unreachable!("it makes its own connections"),
            SessionsCommand::Count => count(args, operator).await?,
            SessionsCommand::Explain => explain(args, operator, cookies).await?,
            SessionsCommand::Ended { user, namespace } => {
                let request = match user.clone() {
                    Some(user) => {
                        SessionRequest::EndedOfUser { namespace: namespace.clone(), user }
                    }
                    None => SessionRequest::EndedByName { cookies },
                };
                ended::ended(args, operator, request).await?;
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn list(args: &OperateArgs, operator: &Operator, user: &UserArgs) -> Result<()> {
    let request =
        SessionRequest::List { namespace: user.namespace.clone(), user: name_of(user).to_owned() };
    let sessions = ask(operator, &Request::Sessions(request)).await?;
    let row = |handle: &str, created: &str, last_access: &str, label: &str| {
        format!("{handle:<22}  {created:<20}  {last_access:<20}  {label}")
    };
    let mut lines = vec![row("HANDLE", "SIGNED IN", "LAST USED", "LABEL")];
    for session in items(&sessions) {
        let [handle, created, last_access] =
            ["handle", "created", "last_access"].map(|key| text(&session[key]));
        lines.push(row(&handle, &created, &last_access, &optional(&session["label"])));
    }
    if items(&sessions).is_empty() {
        lines = vec![no_sessions(user)];
    }
    print(args, &sessions, &lines);
    Ok(())
}

async fn end(
    args: &OperateArgs,
    operator: &Operator,
    user: &UserArgs,
    handle: Option<String>,
) -> Result<()> {
    let (name, is_one) = (quoted(name_of(user)), handle.is_some());
    let request = SessionRequest::End {
        namespace: user.namespace.clone(),
        user: name_of(user).to_owned(),
        handle,
    };
    let done = ask(operator, &Request::Sessions(request)).await?;
    let summary = match done["ended"].as_u64().unwrap_or(0) {
        0 if is_one => {
            return Err(format!("{name} has no such session; see `sessions list`").into());
        }
        0 => no_sessions(user),
        1 => format!("ended 1 session of {name}"),
        ended => format!("ended {ended} sessions of {name}"),
    };
    print(args, &done, &[summary]);
    let mut problems: Vec<String> = items(&done["problems"]).iter().map(text).collect();
    let [got, asked] = ["acks", "acks_asked"].map(|key| done[key].as_u64().unwrap_or(0));
    if got < asked && problems.is_empty() {
        // A node misses a write some seconds before the others count it as silent.
        let answers = ask_each(args, addresses(operator).await?, &Request::Status).await;
        for (node, _) in answers.iter().filter(|(_, answer)| answer.is_err()) {
            problems.push(format!("no answer from {node}"));
        }
        problems.push(format!(
            "only {got} of {asked} other nodes have confirmed it; repair what `replica-node \
             status` reports, and run this command again"
        ));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(format!("{name} may still be signed in\n{}", problems.join("\n")).into())
}

/// The command line has a name unless it has `--keys`.
fn name_of(user: &UserArgs) -> &str {
    user.name.as_deref().unwrap_or_default()
}

fn no_sessions(user: &UserArgs) -> String {
    format!(
        "{} has no sessions; the name must be exactly as the application signs it in, and so must \
         --namespace. The Redis port knows no users: see its sessions with --keys",
        quoted(name_of(user))
    )
}

/// Counts each slot once, on the first node that has all of it.
async fn count(args: &OperateArgs, operator: &Operator) -> Result<()> {
    let request = Request::Sessions(SessionRequest::Count);
    let mut slots: BTreeMap<u16, SessionCount> =
        serde_json::from_value(ask(operator, &request).await?)?;
    let mut problems = Vec::new();
    if slots.len() < SLOTS {
        let others = addresses(operator).await?;
        for answer in ask_each(args, others, &request).await.into_values() {
            match answer {
                Ok(more) => slots.extend(serde_json::from_value::<BTreeMap<u16, _>>(more)?),
                Err(problem) => problems.push(problem),
            }
        }
    }
    let missing = SLOTS.saturating_sub(slots.len());
    let total: SessionCount = slots.into_values().sum();
    let mut json = json!(total);
    json["slots_missing"] = missing.into();
    let lines = [
        format!("sessions        {}", total.sessions),
        format!("signed in       {}", total.signed_in),
        format!("users           {}", total.users),
        format!("refresh tokens  {}", total.refresh_tokens),
    ];
    print(args, &json, &lines);
    if missing == 0 {
        return Ok(());
    }
    problems.push(format!(
        "the count lacks {missing} of {SLOTS} slots, whose nodes did not answer or are catching \
         up; try again"
    ));
    Err(problems.join("\n").into())
}

async fn explain(args: &OperateArgs, operator: &Operator, cookies: String) -> Result<()> {
    let request = Request::Sessions(SessionRequest::Explain { cookies });
    let mut sessions = ask(operator, &request).await?;
    let others = addresses(operator).await?;
    let is_known = |sessions: &Value| items(sessions).iter().any(|it| it["state"] != "unknown");
    // A node finds a key of the Redis port only among its own copies.
    if !is_known(&sessions) && !ask(operator, &Request::Status).await?["backups"].is_null() {
        let answers = ask_each(args, others.clone(), &request).await;
        sessions = answers.into_values().flatten().find(is_known).unwrap_or(sessions);
    }
    let mut lines = Vec::new();
    for session in sessions.as_array_mut().into_iter().flatten() {
        let request =
            Request::Sessions(SessionRequest::Inspect { handle: text(&session["handle"]) });
        let is_owner = |name: &str| items(&session["owners"]).iter().any(|owner| owner == name);
        let mut owners = others.clone();
        owners.retain(|name, _| is_owner(name));
        let mut answers = ask_each(args, owners, &request).await;
        if is_owner(operator.node().as_str()) {
            answers.insert(operator.node().to_string(), Ok(ask(operator, &request).await?));
        }
        session["nodes"] = nodes(answers)?;
        if !lines.is_empty() {
            lines.push(String::new());
        }
        lines.extend(explanation(session));
    }
    print(args, &sessions, &lines);
    Ok(())
}

/// Compares what the owners of a session hold.
fn nodes(answers: BTreeMap<String, Answer>) -> Result<Value> {
    let holdings = answers.values().flatten().cloned().map(serde_json::from_value::<Holding>);
    let holdings = holdings.collect::<serde_json::Result<Vec<_>>>()?;
    let mut words = describe_holdings(&holdings).into_iter();
    let node = |(name, answer): (String, Answer)| match answer {
        Ok(_) => json!({ "name": name, "copy": words.next(), "error": null }),
        Err(error) => json!({ "name": name, "copy": "unknown", "error": error }),
    };
    Ok(answers.into_iter().map(node).collect())
}

fn explanation(session: &Value) -> Vec<String> {
    let field = |key: &str| text(&session[key]);
    let kind = if session["is_refresh_token"] == true { "refresh token" } else { "session" };
    let handle = session["handle"].as_str().map_or_else(String::new, |it| format!(" {it}"));
    let mut lines = vec![format!("{kind}{handle}: {}: {}", field("state"), field("why"))];
    for key in ["user", "namespace", "label"] {
        if let Some(value) = session[key].as_str() {
            lines.push(format!("  {key:<10} {}", quoted(value)));
        }
    }
    if session["key"].is_object() {
        let [kind, database, bytes, written] =
            ["type", "database", "bytes", "last_write"].map(|key| text(&session["key"][key]));
        lines.push(format!("  key        {kind} in database {database}, {bytes} bytes"));
        lines.push(format!("  written    {written}"));
    }
    let times = [
        ("created", "created", ""),
        ("last_access", "last used", ""),
        ("expires", "expires", ", if it is not used"),
        ("deadline", "deadline", ", even if it is used"),
    ];
    for (key, title, note) in times {
        if let Some(time) = session[key].as_str() {
            let note = if session["state"] == "alive" { note } else { "" };
            lines.push(format!("  {title:<10} {time}{note}"));
        }
    }
    if session["token"] == "invalid" {
        lines.push("  token      belongs to another session, or to another secret".to_owned());
    }
    if session["has_lost_writes"] == true {
        lines.push("  writes     some are missing: their node crashed or is cut off".to_owned());
    }
    for node in items(&session["nodes"]) {
        let error = node["error"].as_str().map(|error| format!(" ({error})")).unwrap_or_default();
        lines.push(format!("  node       {}: {}{error}", text(&node["name"]), text(&node["copy"])));
    }
    lines
}

/// One line from a terminal, or everything from a pipe.
fn read_input() -> Result<String> {
    let mut input = io::stdin().lock().take(INPUT_BYTES_MAX as u64 + 1);
    let mut bytes = Vec::new();
    let read = if io::stdin().is_terminal() {
        eprint!("Paste the Cookie header, the name of a key, or a handle: ");
        input.read_until(b'\n', &mut bytes)
    } else {
        input.read_to_end(&mut bytes)
    };
    read.map_err(|error| format!("cannot read standard input: {error}"))?;
    if bytes.len() > INPUT_BYTES_MAX {
        let remedy = "give it only the cookies of one visitor";
        return Err(format!("the input is longer than {INPUT_BYTES_MAX} bytes; {remedy}").into());
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The addresses of the other members, by name.
pub(super) async fn addresses(operator: &Operator) -> Result<BTreeMap<String, String>> {
    let status = ask(operator, &Request::Status).await?;
    let address = |member: &Value| {
        // Fixed members have their address in the configuration, and so only as peers.
        let peer = items(&status["peers"]).iter().find(|peer| peer["name"] == member["name"]);
        let known = peer.filter(|_| member["address"] == "").unwrap_or(member);
        (text(&member["name"]), text(&known["address"]))
    };
    let others = items(&status["members"]).iter().filter(|it| it["name"] != status["name"]);
    Ok(others.map(address).collect())
}

/// Asks several nodes at once, so that silent ones cost only one timeout.
pub(super) async fn ask_each(
    args: &OperateArgs,
    addresses: BTreeMap<String, String>,
    request: &Request,
) -> BTreeMap<String, Answer> {
    let asked = addresses.iter().map(|(name, address)| ask_at(args, name, address, request));
    let answers = join_all(asked).await;
    addresses.into_keys().zip(answers).collect()
}

async fn ask_at(args: &OperateArgs, name: &str, at: &str, request: &Request) -> Answer {
    let operator = Operator::connect_at(args, at).await.map_err(|error| error.to_string())?;
    let answer = if operator.node().as_str() == name {
        ask(&operator, request).await.map_err(|error| error.to_string())
    } else {
        Err(format!("{} answers at {at} instead of {name}", operator.node()))
    };
    operator.close().await;
    answer
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn print(args: &OperateArgs, json: &Value, lines: &[String]) {
    print_line(&if args.json { ascii_json(json) } else { lines.join("\n") });
}

/// Text of a visitor, with all that could control a terminal escaped.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.escape_debug()).replace("\\'", "'")
}

fn optional(text: &Value) -> String {
    text.as_str().map_or_else(|| "-".to_owned(), quoted)
}

/// JSON itself escapes only the control characters below the space.
fn ascii_json(value: &Value) -> String {
    let mut json = String::new();
    for unit in value.to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => json.push(byte.into()),
            Ok(_) | Err(_) => write!(json, "\\u{unit:04x}").expect("a string takes any text"),
        }
    }
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_visitors_text_cannot_control_the_terminal() {
        let text = "Zoë's \u{1b}[2J\r\n\u{7f}\u{9b}\u{202e}😀\\'";
        assert_eq!(quoted(text), r#""Zoë's \u{1b}[2J\r\n\u{7f}\u{9b}\u{202e}😀\\'""#);
        let json = ascii_json(&json!([text]));
        assert!(json.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{json}");
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), json!([text]));
    }
}
