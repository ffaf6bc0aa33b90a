//! Reads `[replication]`, and translates between the mode and a number of copies.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use protocol::{Ack, Copies, MemberName};
use serde::Deserialize;

use super::Config;
use super::check::Checker;
use super::cluster::MEMBERS_MAX;
use super::error::{ConfigError, Fault};
use super::section::ReplicationSection;
use super::source::Text;
use super::units::{MILLISECOND, MINUTE, SECOND};

/// The configured word for a number of copies.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Mode {
    AllToAll,
    PrimaryBackup,
}

/// [`Ack`] as the configuration spells it.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum AckLevel {
    Local,
    One,
    Quorum,
    All,
}

/// `members` is 0 if the number is unknown.
pub(super) fn read(checker: &mut Checker<'_>, members: usize) -> ReplicationSection {
    let backups = checker.count("replication.backups", 1..=MEMBERS_MAX - 1).unwrap_or(1);
    let copies = match checker.get("replication.mode") {
        Some(Mode::AllToAll) | None => Copies::All,
        Some(Mode::PrimaryBackup) => {
            let needed = backups.saturating_add(1);
            if (1..needed).contains(&members) {
                let remedy = "lower it, or add members";
                let fault = Fault::TooFewMembers { needed, members, remedy };
                checker.refuse_with_default("replication.backups", backups, fault);
            }
            let count = u16::try_from(needed).ok().and_then(NonZeroU16::new);
            Copies::Count(count.unwrap_or(NonZeroU16::MAX))
        }
    };
    let ack = match checker.get("replication.ack") {
        Some(AckLevel::Local) => Ack::Local,
        Some(AckLevel::One) | None => Ack::One,
        Some(AckLevel::Quorum) => Ack::Quorum,
        Some(AckLevel::All) => Ack::All,
    };
    if ack != Ack::Local && members == 1 {
        let remedy = "add members, or set it to \"local\"";
        let fault = Fault::TooFewMembers { needed: 2, members, remedy };
        checker.refuse_with_default("replication.ack", "\"one\"", fault);
    }
    // With less, even a healthy peer in the same data centre may be late.
    let ack_timeout =
        checker.duration("replication.ack_timeout", SECOND, 10 * MILLISECOND..=MINUTE);
    let ack_required = checker.get("replication.ack_required").unwrap_or(false);
    if ack_required && ack == Ack::Local {
        let fault = Fault::Refused("replication.ack = \"local\" waits for no other node");
        checker.refuse_with_default("replication.ack_required", false, fault);
    }
    ReplicationSection { copies, ack, ack_timeout, ack_required }
}

/// Converts `replication.mode` and `replication.backups` to a number of copies.
///
/// # Errors
/// The values are not valid for `replication.mode` and `replication.backups`.
pub fn copies(mode: &str, backups: u64) -> Result<Copies, ConfigError> {
    let text = format!(
        "cluster = {{ name = \"any\", seeds = [] }}\n\
         replication = {{ mode = {mode:?}, backups = {backups} }}"
    );
    let config = Config::read(&[Text::new("command line", "".as_ref(), &text)], [])?;
    Ok(config.replication.copies)
}

impl ReplicationSection {
    /// The level below which a commit fails.
    pub(crate) const fn required_ack(&self) -> Ack {
        if self.ack_required { self.ack } else { Ack::Local }
    }

    /// The configured mode and its backups, as keys of the configuration.
    #[must_use]
    pub fn describe_mode(&self) -> String {
        describe_copies(self.copies)
    }
}

/// Formats a number of copies as configuration keys.
pub(crate) fn describe_copies(copies: Copies) -> String {
    match copies {
        Copies::All => "replication.mode = \"all-to-all\"".to_owned(),
        Copies::Count(count) => {
            let backups = count.get().saturating_sub(1);
            format!("replication.mode = \"primary-backup\", backups = {backups}")
        }
    }
}

/// For the log: the mode in force, which may differ from the configured one.
pub(crate) fn describe_cluster(view: &protocol::View) -> String {
    match view.layouts.last() {
        Some(layout) => format!("the cluster, with {}", describe_copies(layout.copies)),
        None => "the cluster".to_owned(),
    }
}

/// For the status: a change of the mode that is under way, or for which some members are configured.
pub(crate) fn pending_replication<'a>(
    view: &protocol::View,
    configured: impl Iterator<Item = (&'a MemberName, Copies)>,
) -> Option<String> {
    let newest = view.layouts.last()?.copies;
    if view.layouts.iter().any(|layout| layout.copies != newest) {
        return Some(format!("sessions are moving for {}", describe_copies(newest)));
    }
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, copies) in configured.filter(|(_, copies)| *copies != newest) {
        names.entry(describe_copies(copies)).or_default().push(name.to_string());
    }
    let groups = names.iter().map(|(mode, names)| format!("{mode} on {}", names.join(", ")));
    let groups = groups.collect::<Vec<_>>().join("; ");
    (!names.is_empty()).then(|| format!("{groups}; it applies once all members have changed to it"))
}
