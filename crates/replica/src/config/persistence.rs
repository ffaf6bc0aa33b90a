//! Reads `[persistence]`.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use super::Config;
use super::check::Checker;
use super::error::Fault;
use super::section::ClusterSection;
use super::units::SECOND;

const DIR: &str = "persistence.dir";
const ENABLED: &str = "persistence.enabled";

/// No session lives longer.
const MAX_AGE: Duration = Duration::from_millis(session::ABSOLUTE_TIMEOUT_MS_MAX);

/// `[persistence]`: sessions that survive a stop of all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PersistenceSection {
    /// Each node keeps a log of its sessions in a folder in this one. `None`: nothing is written.
    pub dir: Option<PathBuf>,
    /// Sessions are not restored after a longer stop.
    pub max_age: Duration,
    /// What happens if the log of a node that ran last does not return.
    pub without_all_logs: WithoutAllLogs,
}

/// What becomes of the sessions if a log that may hold logouts stays missing after a full stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum WithoutAllLogs {
    /// Users sign in again. The sessions stay on the disks until `max_age`, for an operator.
    SetAside,
    /// Restore them from the other logs. Logouts that only the missing log has are undone.
    Restore,
}

pub(super) fn read(
    checker: &mut Checker<'_>,
    cluster: Option<&ClusterSection>,
) -> PersistenceSection {
    let dir = checker.optional_path(DIR);
    if dir.is_some() && cluster.is_some_and(|cluster| cluster.members.len() > 1) {
        let remedy = "use cluster.seeds: fixed members do not agree on who ran last";
        checker.refuse(DIR, Fault::not_with("several cluster.members", remedy));
    }
    match checker.get(ENABLED) {
        Some(false) if dir.is_some() => {
            let remedy = "remove it to keep the sessions on disk, or else remove persistence.dir";
            checker.refuse(ENABLED, Fault::not_with(DIR, remedy));
        }
        Some(true) => require_dir(checker),
        Some(false) | None => {}
    }
    let max_age = checker.duration("persistence.max_age", MAX_AGE, SECOND..=MAX_AGE);
    let without_all_logs =
        checker.get("persistence.without_all_logs").unwrap_or(WithoutAllLogs::SetAside);
    PersistenceSection { dir, max_age, without_all_logs }
}

/// A node with seeds must say whether its sessions survive a stop. Only a start checks that, because
/// the commands of operators read the same file without the variables of the node.
pub(super) fn check_is_chosen(checker: &mut Checker<'_>, cluster: &ClusterSection) {
    if !cluster.seeds.is_empty() && !checker.is_set(ENABLED) {
        require_dir(checker);
    }
}

fn require_dir(checker: &mut Checker<'_>) {
    let example = if checker.has_files() {
        "dir = \"/var/lib/my-service/sessions\" to [persistence], with a folder that outlasts this \
         process; or enabled = false, and a stop of all nodes signs everybody out"
    } else {
        "REPLICA__PERSISTENCE__DIR=/var/lib/my-service/sessions, with a folder that outlasts this \
         process; or REPLICA__PERSISTENCE__ENABLED=false, and a stop of all nodes signs everybody out"
    };
    checker.require(DIR, example);
}

impl Config {
    /// The section `[persistence]`: whether and where this node keeps its sessions on disk.
    #[must_use]
    pub fn persistence(&self) -> &PersistenceSection {
        &self.persistence
    }
}
