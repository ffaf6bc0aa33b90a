//! Finds the scripts that work while Redis runs them, and would fail after a move in.
//!
//! Each node checks the scripts that it forwards, and reports the failures to a move. The first line
//! of a report is the number of scripts. Each further line has a digest, and what that script needs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::Mutex;
use resp::{Command, KeyspaceCommand, Reply, Script, script_digest};

/// Most scripts that a node tells apart. An application has a few dozen, unless it generates them.
const SCRIPTS_MAX: usize = 1_000;

/// Most failing scripts that a node keeps beyond that, and that a plan lists.
const FAILING_SCRIPTS_MAX: usize = 20;

/// A plan shows this many characters of a digest.
const SHOWN_DIGEST_LENGTH: usize = 8;

/// The need of a script that has run without its text.
const UNKNOWN_TEXT: &str = "its text (send that to every node with SCRIPT LOAD)";

/// What the port knows about scripts.
pub trait PortScripts: Sync {
    /// The text of a script, from this node or from the cluster.
    fn find(&self, digest: &str) -> impl Future<Output = keyspace::Result<Option<Bytes>>> + Send;

    /// Keeps the text of a script for all nodes.
    fn store(&self, text: &Bytes) -> impl Future<Output = ()> + Send;

    /// What a script needs by its text. `None` if the port cannot check that now.
    fn needs(&self, text: &Bytes) -> impl Future<Output = Option<Needs>> + Send;

    /// Adds the commands that one run of the script may take from its arguments.
    fn check_arguments(&self, script: &Script, needs: &mut Needs);

    /// True for a script that the port runs without its text.
    fn runs_without_lua(&self, script: &Script) -> bool;
}

/// What one script needs and the port lacks.
#[derive(Clone, Default)]
pub struct Needs {
    /// Such as `cmsgpack` or `LPUSH`. Each is printable, and has no comma.
    pub lacking: BTreeSet<String>,
    /// The script computes the name of a command, which may come from its arguments.
    pub computes_commands: bool,
}

/// The scripts that this node has forwarded since its start, by digest.
#[derive(Default)]
pub(crate) struct Rehearsal(Mutex<BTreeMap<String, Finding>>);

enum Finding {
    /// A client has got `NOSCRIPT`, and should send the text next.
    Asked,
    /// Redis has run the script, and no client has sent the text.
    WithoutText,
    Checked(Needs),
}

/// What all nodes have reported to a move.
#[derive(Default)]
pub(crate) struct ScriptReport {
    /// The needs of each script, by the beginning of its digest.
    failing: BTreeMap<String, BTreeSet<String>>,
    ignored: Vec<String>,
    has_scripts: bool,
}

impl Rehearsal {
    /// True if the client must get `NOSCRIPT`, so that it sends the text. Otherwise a Redis that has
    /// cached the script would hide it from the nodes. A client that sends the digest again has no
    /// text, and Redis serves that client.
    pub(crate) async fn asks_for_text(&self, port: &impl PortScripts, script: &Script) -> bool {
        if script.text.is_some()
            || port.runs_without_lua(script)
            || self.0.lock().contains_key(&script.digest)
            || port.find(&script.digest).await != Ok(None)
        {
            return false;
        }
        self.add(&script.digest, Finding::Asked);
        true
    }

    /// Checks the script of a command that Redis has answered.
    pub(crate) async fn note(&self, port: &impl PortScripts, command: &Command, reply: &Reply) {
        if let Reply::Error(error) = reply
            && (error.starts_with("NOSCRIPT") || error.starts_with("ERR Error compiling"))
        {
            return;
        }
        if let Command::Keyspace(KeyspaceCommand::ScriptLoad(text)) = command {
            let digest = script_digest(text);
            // Libraries also load scripts that they never run.
            let has_run = matches!(self.0.lock().get(&digest), Some(Finding::WithoutText));
            if has_run && let Some(needs) = port.needs(text).await {
                self.add(&digest, Finding::Checked(needs));
            }
        } else if let Some(script) = command.script()
            && !port.runs_without_lua(script)
        {
            self.note_script(port, script).await;
        }
    }

    /// The text for [`ScriptReport::from_reports`]. It is never empty.
    pub(crate) fn to_report(&self) -> String {
        let findings = self.0.lock();
        let mut lines = Vec::new();
        for (digest, finding) in findings.iter() {
            let needs = finding.needs();
            if !needs.is_empty() {
                lines.push(format!("{digest},{}", needs.join(",")));
            }
        }
        let count = findings.values().filter(|finding| !matches!(finding, Finding::Asked)).count();
        lines.insert(0, count.to_string());
        lines.join("\n")
    }

    async fn note_script(&self, port: &impl PortScripts, script: &Script) {
        if let Some(Finding::Checked(needs)) = self.0.lock().get_mut(&script.digest) {
            return port.check_arguments(script, needs);
        }
        let mut text = script.text.clone();
        if text.is_none() {
            text = port.find(&script.digest).await.unwrap_or(None);
        }
        let Some(text) = text else { return self.add(&script.digest, Finding::WithoutText) };
        // After a failure, the next run of the script tries again.
        if let Some(mut needs) = port.needs(&text).await {
            port.check_arguments(script, &mut needs);
            self.add(&script.digest, Finding::Checked(needs));
        }
    }

    /// The first check of a script stays. A full list forgets all but some failing scripts.
    fn add(&self, digest: &str, finding: Finding) {
        let mut findings = self.0.lock();
        if matches!(findings.get(digest), Some(Finding::Checked(_))) {
            return;
        }
        if findings.len() >= SCRIPTS_MAX {
            findings.retain(|_, finding| !finding.needs().is_empty());
            while findings.len() > FAILING_SCRIPTS_MAX {
                findings.pop_last();
            }
        }
        findings.insert(digest.to_owned(), finding);
    }
}

impl Finding {
    fn needs(&self) -> Vec<&str> {
        match self {
            Self::Asked => Vec::new(),
            Self::WithoutText => vec![UNKNOWN_TEXT],
            Self::Checked(needs) => needs.lacking.iter().map(String::as_str).collect(),
        }
    }
}

impl ScriptReport {
    /// `ignored` has the values of `--ignore-script`.
    pub(crate) fn from_reports(reports: &[String], ignored: &[String]) -> Self {
        let mut all = Self::default();
        for report in reports {
            let mut lines = report.lines();
            all.has_scripts |= lines.next().is_some_and(|count| count != "0");
            for line in lines {
                let Some((digest, needs)) = line.split_once(',') else { continue };
                let shown: String = digest.chars().take(SHOWN_DIGEST_LENGTH).collect();
                if !ignored.iter().any(|given| given == digest || *given == shown) {
                    all.failing
                        .entry(shown)
                        .or_default()
                        .extend(needs.split(',').map(String::from));
                } else if !all.ignored.contains(&shown) {
                    all.ignored.push(shown);
                }
            }
        }
        all
    }

    /// For the plan.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.failing.is_empty() {
            lines.push("scripts that need what the port lacks:".to_owned());
            for (digest, needs) in self.failing.iter().take(FAILING_SCRIPTS_MAX) {
                let needs = Vec::from_iter(needs.iter().map(String::as_str)).join(", ");
                lines.push(format!(" {digest} needs {needs}").escape_debug().to_string());
            }
        } else if self.has_scripts && self.ignored.is_empty() {
            let line = "the port has the commands and libraries of all forwarded scripts; not \
                        checked: scripts that have not run since the nodes started";
            lines.push(line.to_owned());
        }
        if !self.ignored.is_empty() {
            lines.push(format!("ignored scripts: {}", self.ignored.join(", ").escape_debug()));
        }
        lines
    }

    /// Why the keys must not move in, with the remedy.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let (example, _) = self.failing.first_key_value()?;
        Some(format!(
            "some scripts would fail after the move; change them, or give that part of the \
             application a Redis of its own; for a script that no longer runs, or never reaches \
             what it needs, add --ignore-script {}",
            example.escape_debug()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_scripts_max_and_failing_scripts_max() {
        let rehearsal = Rehearsal::default();
        rehearsal.add("failing", Finding::WithoutText);
        for number in 0..2 * SCRIPTS_MAX {
            rehearsal.add(&number.to_string(), Finding::Checked(Needs::default()));
            assert!(rehearsal.0.lock().len() <= SCRIPTS_MAX);
        }
        let report = ScriptReport::from_reports(&[rehearsal.to_report()], &[]);
        assert_eq!(Vec::from_iter(report.failing.keys()), ["failing"]);
        for number in 0..2 * SCRIPTS_MAX {
            rehearsal.add(&format!("f{number}"), Finding::WithoutText);
            assert!(rehearsal.0.lock().len() <= SCRIPTS_MAX);
        }
        let report = ScriptReport::from_reports(&[rehearsal.to_report()], &[]);
        assert_eq!(report.lines().len(), 1 + FAILING_SCRIPTS_MAX);
    }

    #[test]
    fn a_node_without_scripts_adds_no_line_to_the_plan() {
        let reports = [Rehearsal::default().to_report()];
        assert!(ScriptReport::from_reports(&reports, &[]).lines().is_empty());
    }
}
