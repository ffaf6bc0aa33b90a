//! Looks for other clients of the Redis: instances that still use it directly, and would miss every
//! later logout, and other applications, whose keys a move must leave alone.
//!
//! `CLIENT LIST` shows open connections, even idle ones. `MONITOR` shows clients like PHP, which
//! connect for each request.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
use tokio::time::{Instant, timeout};

use crate::Side;
use crate::control::WATCH_DEFAULT;
use crate::scope::{Scope, is_housekeeping};
use crate::scripts::PREFIX;
use crate::summary::Group;
use crate::upstream::{ANSWER_TIMEOUT, CLIENT_NAME, Upstream};
use crate::usage::Usage;

/// The default watch ends after this many forwarded commands, because `MONITOR` slows a busy Redis.
/// Every instance behind a balancer has had requests by then.
const ENOUGH_COMMANDS: u64 = 10_000;

/// A watch fails after this much output. Redis keeps in its memory what this node has not read.
const WATCHED_BYTES_MAX: u64 = 32 << 20;

/// Most addresses of other clients in a message.
const CLIENTS_SHOWN_MAX: usize = 5;

/// The commands of clients that only watch a Redis, or have just connected.
const IDLE_COMMANDS: &str = "NULL acl auth client cluster command config dbsize echo hello info \
    latency memory monitor ping psubscribe psync quit replconf role select slowlog subscribe sync \
    time";

/// The commands whose first key follows a script and the number of keys.
const SCRIPT_COMMANDS: &str = "eval eval_ro evalsha evalsha_ro fcall fcall_ro";

/// Other commands of applications whose first argument is no key.
const KEYLESS_COMMANDS: &str = "bitop blmpop bzmpop flushall flushdb function keys lmpop object \
    publish pubsub punsubscribe scan script spublish ssubscribe unsubscribe wait xgroup xinfo \
    xread xreadgroup zmpop";

/// How a Sentinel begins the names of its connections.
const SENTINEL_NAME_PREFIX: &str = "sentinel-";

/// What is known about the clients of the Redis that are no nodes.
#[derive(Default)]
pub(crate) struct OtherClients {
    /// The addresses of the nodes' connections.
    nodes: BTreeSet<String>,
    hosts: BTreeSet<String>,
    /// The selected keys that a host has used; all keys in a move back.
    uses: BTreeSet<(String, Group)>,
    watched: Duration,
    /// The commands that nodes have forwarded meanwhile.
    forwarded: u64,
    /// Why there may be further clients.
    failure: Option<String>,
}

/// A line of `MONITOR`, such as `+1.5 [0 10.0.0.1:5000] "GET" "sess:1"`.
#[derive(PartialEq, Eq)]
struct Sighting<'a> {
    database: u64,
    address: &'a str,
    command: &'a str,
    /// As Redis has escaped it.
    first_argument: &'a str,
    /// Empty if the command names no key at a known place.
    first_key: &'a str,
}

impl OtherClients {
    /// Looks only at the open connections.
    pub(crate) async fn connected(redis: &Upstream) -> Self {
        let mut clients = Self::default();
        clients.failure = clients.list(redis).await.err();
        clients
    }

    /// Also watches the commands for as long as the operator has asked.
    pub(crate) async fn watch(scope: &Scope<'_>) -> Self {
        scope.progress.set("watching the Redis for other clients".to_owned());
        let mut clients = Self::default();
        clients.failure = clients.monitor(scope).await.err();
        if clients.failure.is_some() {
            // The first failure is the one to report.
            let _ = clients.list(&scope.migration.upstream).await;
        }
        clients
    }

    /// What was checked, for the plan.
    pub(crate) fn line(&self) -> String {
        if let Some(failure) = &self.failure {
            format!("not checked whether other clients use the Redis: {failure}")
        } else if self.hosts.is_empty() && self.watched.is_zero() {
            "no other client is connected; not checked: instances that connect for each request"
                .to_owned()
        } else if self.hosts.is_empty() {
            format!(
                "no other client has used the Redis in {} s; not checked: instances that had \
                 neither a request nor a connection",
                self.watched.as_secs()
            )
        } else {
            format!("other clients use the Redis, from {}", show(&self.hosts))
        }
    }

    pub(crate) fn are_present(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// The prefixes that other clients have used.
    pub(crate) fn groups(&self) -> BTreeSet<Group> {
        self.uses.iter().map(|(_, group)| group.clone()).collect()
    }

    /// Why the keys must not move in, with the remedy.
    pub(crate) fn obstacle(&self, scope: &Scope<'_>, usage: &Usage) -> Option<String> {
        let redis = scope.migration.upstream.name();
        if let Some((host, group)) = self.uses.iter().find(|(_, group)| usage.contains(group)) {
            return Some(format!(
                "other clients still use {redis}: {} uses {group}, as the clients of the nodes do; \
                 point that instance at its node first, or leave its keys out with --match",
                host.escape_debug()
            ));
        }
        if scope.request.ignores_clients {
            return None;
        }
        if !self.hosts.is_empty() {
            return Some(format!(
                "other clients still use {redis}, from {}; point all instances at their nodes \
                 first; if these clients belong to another application, add --ignore-clients, \
                 which moves only the prefixes that clients of the nodes use",
                show(&self.hosts)
            ));
        }
        self.failure.as_ref().map(|failure| unchecked(failure))
    }

    async fn list(&mut self, redis: &Upstream) -> Result<(), String> {
        let command = redis::cmd("CLIENT").arg("LIST").take();
        let list = redis.ask::<String>(0, command, ANSWER_TIMEOUT).await;
        let list = list.map_err(|_| format!("{} does not run CLIENT LIST", redis.name()))?;
        if !list.contains(&format!(" name={CLIENT_NAME} ")) {
            return Err(format!("{} does not run CLIENT SETNAME", redis.name()));
        }
        for line in list.lines() {
            let address = field(line, "addr=");
            let command = field(line, "cmd=").split('|').next().unwrap_or_default();
            let name = field(line, "name=");
            if name == CLIENT_NAME {
                self.nodes.insert(address.to_owned());
            } else if !is_idle(command) && !name.starts_with(SENTINEL_NAME_PREFIX) {
                self.hosts.insert(host(address).to_owned());
            }
        }
        Ok(())
    }

    async fn monitor(&mut self, scope: &Scope<'_>) -> Result<(), String> {
        let redis = &scope.migration.upstream;
        // In this order, each connection of a node is in the list, or shows its first script.
        let mut output = redis.monitor().await?.take(WATCHED_BYTES_MAX);
        self.list(redis).await?;
        let since = Instant::now();
        let goes_on_beside_others =
            scope.request.ignores_clients || scope.request.to == Side::Redis;
        while self.hosts.is_empty() || goes_on_beside_others {
            let Some(left) = scope.request.watch.checked_sub(since.elapsed()) else { break };
            if scope.request.watch == WATCH_DEFAULT && self.forwarded >= ENOUGH_COMMANDS {
                break;
            }
            let mut line = Vec::new();
            match timeout(left, output.read_until(b'\n', &mut line)).await {
                Err(_) => break,
                Ok(_) if output.limit() == 0 => {
                    return Err("its traffic is too much for so long a --watch".to_owned());
                }
                Ok(Ok(0) | Err(_)) => return Err(format!("{} has ended MONITOR", redis.name())),
                Ok(Ok(_)) => self.handle_line(scope, &String::from_utf8_lossy(&line))?,
            }
        }
        self.watched = since.elapsed().min(scope.request.watch);
        Ok(())
    }

    fn handle_line(&mut self, scope: &Scope<'_>, line: &str) -> Result<(), String> {
        let Sighting { database, address, command, first_argument, first_key } =
            Sighting::parse(line).ok_or("the output of MONITOR has an unknown form")?;
        // A Sentinel publishes to the primary that it guards.
        let uses_no_key = is_idle(command) || first_argument == "__sentinel__:hello";
        if uses_no_key || address == "lua" || is_housekeeping(first_argument.as_bytes()) {
            return Ok(());
        }
        if self.nodes.contains(address) {
            self.forwarded += u64::from(command != "EVAL");
            return Ok(());
        }
        if command == "EVAL" && line.contains(&format!("\" \"1\" \"{PREFIX}")) {
            self.nodes.insert(address.to_owned());
            return Ok(());
        }
        self.hosts.insert(host(address).to_owned());
        let name = first_key.as_bytes();
        if let Ok(database) = u8::try_from(database)
            && !name.is_empty()
            && (scope.request.to == Side::Redis || scope.is_selected(database, name))
        {
            self.uses.insert((host(address).to_owned(), Group::of(database, name)));
        }
        Ok(())
    }
}

impl<'a> Sighting<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (_time, rest) = line.split_once(" [")?;
        let (client, arguments) = rest.split_once("] \"")?;
        let (database, address) = client.split_once(' ')?;
        let mut arguments = arguments.trim_end().strip_suffix('"')?.split("\" \"");
        let command = arguments.next()?;
        let first_argument = arguments.next().unwrap_or_default();
        let first_key = if is_among(SCRIPT_COMMANDS, command) {
            match (arguments.next(), arguments.next()) {
                (Some(keys), Some(first)) if keys != "0" => first,
                _ => "",
            }
        } else if is_among(KEYLESS_COMMANDS, command) {
            ""
        } else {
            first_argument
        };
        Some(Self { database: database.parse().ok()?, address, command, first_argument, first_key })
    }
}

/// What a move in would say if it could not look for other clients.
pub(crate) async fn try_to_look(redis: &Upstream) -> Result<(), String> {
    redis.monitor().await.map_err(|failure| unchecked(&failure))?;
    OtherClients::default().list(redis).await.map_err(|failure| unchecked(&failure))
}

fn unchecked(failure: &str) -> String {
    format!(
        "`move-in` cannot look for instances that use the Redis directly: {failure}; allow the \
         user CLIENT and MONITOR, or make sure yourself and add --ignore-clients"
    )
}

fn is_idle(command: &str) -> bool {
    is_among(IDLE_COMMANDS, command)
}

fn is_among(commands: &str, command: &str) -> bool {
    commands.split_whitespace().any(|it| it.eq_ignore_ascii_case(command))
}

/// A value in a line of `CLIENT LIST`.
fn field<'a>(line: &'a str, name: &str) -> &'a str {
    line.split(' ').find_map(|field| field.strip_prefix(name)).unwrap_or_default()
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _port)| host)
}

fn show(hosts: &BTreeSet<String>) -> String {
    let shown: Vec<&str> = hosts.iter().take(CLIENTS_SHOWN_MAX).map(String::as_str).collect();
    shown.join(", ").escape_debug().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_pass_for_the_address_of_its_client() {
        let line = "+1.5 [3 [::1]:5000] \"SET\" \"sess:1\" \" [0 lua] \\\"x\"\r\n";
        let address = "[::1]:5000";
        let expected = Sighting {
            database: 3,
            address,
            command: "SET",
            first_argument: "sess:1",
            first_key: "sess:1",
        };
        assert!(Sighting::parse(line) == Some(expected));
        assert!(Sighting::parse("-ERR no\r\n").is_none());
    }
}
