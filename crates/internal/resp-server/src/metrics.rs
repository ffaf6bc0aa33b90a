//! Counters of the port, and their text for Prometheus.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use keyspace::KeyspaceCounts;
use parking_lot::Mutex;
use replica::Replica;
use resp::{ProtocolError, Reply};

use crate::refusals::{self, Refusal};

/// The classes of `notify-keyspace-events` but `E` and `x`. Of `g` and `A`, the port has a part.
const LACKING_EVENT_CLASSES: &str = "AKg$lshzetmdn";

/// Why the port has closed a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disconnect {
    Protocol,
    Buffers,
    NotReading,
    Connections,
}

impl Disconnect {
    const ALL: [Self; 4] = [Self::Protocol, Self::Buffers, Self::NotReading, Self::Connections];

    const fn label(self) -> &'static str {
        match self {
            Self::Protocol => "protocol",
            Self::Buffers => "buffers",
            Self::NotReading => "not_reading",
            Self::Connections => "connections",
        }
    }

    const fn explanation(self) -> &'static str {
        match self {
            Self::Protocol => "it sent no RESP; turn off TLS in the client",
            Self::Buffers => "all buffers together have reached resp.buffers_bytes_max; raise it",
            Self::NotReading => "it does not read its replies; check the application",
            Self::Connections => "resp.connections_max is reached; raise it, or use a smaller pool",
        }
    }
}

pub(crate) struct Metrics {
    /// Its status lists the refusals.
    pub(crate) replica: Replica,
    pub(crate) connections: AtomicU64,
    pub(crate) commands: AtomicU64,
    /// Replies `LOADING` and `TRYAGAIN`.
    unavailable: AtomicU64,
    pub(crate) wrong_passwords: AtomicU64,
    /// Messages that a subscribed connection was too slow for.
    pub(crate) messages_missed: AtomicU64,
    refused: AtomicU64,
    unknown_commands: Mutex<BTreeMap<&'static str, u64>>,
    disconnects: Mutex<BTreeMap<Disconnect, u64>>,
    reported_event_classes: Mutex<BTreeSet<char>>,
}

impl Metrics {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            replica: replica.clone(),
            connections: AtomicU64::default(),
            commands: AtomicU64::default(),
            unavailable: AtomicU64::default(),
            wrong_passwords: AtomicU64::default(),
            messages_missed: AtomicU64::default(),
            refused: AtomicU64::default(),
            unknown_commands: Mutex::default(),
            disconnects: Mutex::default(),
            reported_event_classes: Mutex::default(),
        }
    }

    pub(crate) fn count_unknown_command(&self, name: &str) {
        let label = refusals::redis_command(name).unwrap_or("other");
        *self.unknown_commands.lock().entry(label).or_default() += 1;
        if let Some(message) = refusals::of_unknown_command(label) {
            self.count_refusal(label, &message);
        }
    }

    /// Counts and reports a refusal, and returns its reply.
    pub(crate) fn refuse(&self, refusal: &Refusal) -> Reply {
        self.unavailable.fetch_add(refusal.is_unavailable().into(), Ordering::Relaxed);
        if let Some((kind, message)) = refusal.report() {
            self.count_refusal(&kind, &message);
        }
        Reply::error(refusal)
    }

    pub(crate) fn count_disconnect(&self, reason: Disconnect) {
        self.count_explained_disconnect(reason, reason.explanation());
    }

    pub(crate) fn count_protocol_error(&self, error: ProtocolError) {
        use ProtocolError::{ArrayLength, Inline, NotAString, StringLength};
        match error {
            ProtocolError::TooManyArguments | ProtocolError::TooLarge { .. } => {
                let explanation = format!("\"{error}\"; send less in one command");
                self.count_explained_disconnect(Disconnect::Protocol, &explanation);
            }
            Inline | ArrayLength | NotAString | StringLength => {
                self.count_disconnect(Disconnect::Protocol);
            }
        }
    }

    fn count_explained_disconnect(&self, reason: Disconnect, explanation: &str) {
        *self.disconnects.lock().entry(reason).or_default() += 1;
        let message = format!("a client, and closed its connection: {explanation}");
        self.count_refusal(explanation, &message);
    }

    pub(crate) fn count_refusal(&self, kind: &str, message: &str) {
        self.refused.fetch_add(1, Ordering::Relaxed);
        self.replica.count_resp_refusal(kind, message);
    }

    pub(crate) fn report_accept_error(&self, error: &io::Error) {
        static REPORTED: Once = Once::new();
        REPORTED.call_once(|| tracing::warn!("cannot accept a Redis client, retrying: {error}"));
    }

    /// Logs each class once that a client has asked for in vain.
    pub(crate) fn report_lacking_events(&self, classes: &[u8]) {
        let mut lacking = String::new();
        for class in LACKING_EVENT_CLASSES.chars() {
            if classes.contains(&(class as u8)) && self.reported_event_classes.lock().insert(class)
            {
                lacking.push(class);
            }
        }
        if !lacking.is_empty() {
            tracing::warn!(
                "a client has asked for keyspace notifications of the classes {lacking}, but the \
                 Redis port sends only the key events del and expired; if the application needs \
                 others, give that part a Redis of its own"
            );
        }
    }

    pub(crate) fn exposition(&self, buffers_bytes: usize, counts: KeyspaceCounts) -> String {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut text = String::new();
        for (name, help, value) in [
            ("connections", "Open connections.", load(&self.connections)),
            ("buffers_bytes", "Memory in the buffers of connections.", buffers_bytes as u64),
            ("commands_total", "Commands received.", load(&self.commands)),
            ("refusals_total", "Commands and clients that it refused.", load(&self.refused)),
            ("tryagain_total", "Replies LOADING and TRYAGAIN.", load(&self.unavailable)),
            ("wrong_passwords_total", "Failed AUTH commands.", load(&self.wrong_passwords)),
            (
                "writes_missing_an_owner_total",
                "Writes that an owner did not confirm in time.",
                counts.writes_missing_an_owner,
            ),
            (
                "writes_after_logout_total",
                "Writes dropped because of resp.final.",
                counts.writes_dropped_as_final,
            ),
            ("expired_total", "Keys that this node has expired.", counts.expired),
            (
                "messages_dropped_total",
                "Published messages that missed a node or a subscriber.",
                counts.messages_dropped + load(&self.messages_missed),
            ),
        ] {
            write_family(&mut text, name, help, [(String::new(), value)]);
        }

        let mut unknown = self.unknown_commands.lock().clone();
        unknown.entry("other").or_default();
        let unknown = unknown.iter().map(|(name, count)| (label("command", name), *count));
        write_family(&mut text, "unknown_commands_total", "Commands that it lacks.", unknown);

        let counts = self.disconnects.lock().clone();
        let disconnects = Disconnect::ALL.map(|reason| {
            (label("reason", reason.label()), counts.get(&reason).copied().unwrap_or_default())
        });
        write_family(&mut text, "disconnects_total", "Connections that it closed.", disconnects);
        text
    }
}

fn label(name: &str, value: &str) -> String {
    format!("{{{name}=\"{value}\"}}")
}

fn write_family(
    text: &mut String,
    name: &str,
    help: &str,
    values: impl IntoIterator<Item = (String, u64)>,
) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let name = format!("replica_resp_{name}");
    // Writing to a string cannot fail.
    let _ = writeln!(text, "# HELP {name} Redis port: {help}\n# TYPE {name} {kind}");
    for (labels, value) in values {
        let _ = writeln!(text, "{name}{labels} {value}");
    }
}
