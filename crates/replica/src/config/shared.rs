//! The settings that should be equal on all members. Nodes tell each other their values.

use std::collections::BTreeMap;
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use protocol::Copies;
use sha2::{Digest as _, Sha256};

use super::effective::word;
use super::{Config, Program};

/// The leader applies these two for all members.
pub(crate) const VOTERS: &str = "cluster.voters";
pub(crate) const RETURN_WITHIN: &str = "cluster.return_within";

pub(crate) const WITHDRAW_WHEN_SPLIT: &str = "cluster.withdraw_when_split";

/// A longer value is replaced by its hash, so that all values fit into a profile.
const VALUE_BYTES_MAX: usize = 128;

/// A node applies these settings only to its own visitors. A key may stand for its whole section.
const VISITOR_KEYS: [&str; 4] = [
    "session.cookie.",
    "session.idle_timeout",
    "session.anonymous_idle_timeout",
    "session.absolute_timeout",
];

const UNSET: &str = "unset";

impl Config {
    /// The values by key. Releases compare these texts, so their spelling must not change.
    pub(crate) fn shared_settings(&self) -> BTreeMap<String, String> {
        let Self { cluster, replication, session, persistence, resp, .. } = self;
        let mut settings = vec![
            (VOTERS, cluster.voters.to_string()),
            (RETURN_WITHIN, duration(cluster.return_within)),
            ("cluster.without_majority", word(cluster.without_majority)),
            (WITHDRAW_WHEN_SPLIT, cluster.withdraw_when_split.to_string()),
            ("replication.ack_required", replication.ack_required.to_string()),
            ("session.idle_timeout", duration(session.idle_timeout)),
            ("session.anonymous_idle_timeout", duration(session.anonymous_idle_timeout)),
            ("session.absolute_timeout", duration(session.absolute_timeout)),
            ("session.max_per_user", optional(session.max_per_user)),
            ("session.attributes_max", session.limits.attributes_max.to_string()),
            ("session.session_bytes_max", session.limits.session_bytes_max.to_string()),
            ("session.cookie.name", session.cookie.name.clone()),
            ("session.cookie.token_name", session.cookie.token_name.clone()),
            ("session.cookie.domain", optional(session.cookie.domain.as_ref())),
            ("session.cookie.path", session.cookie.path.clone()),
            ("session.cookie.partitioned", session.cookie.partitioned.to_string()),
            ("persistence.dir", if persistence.dir.is_some() { "set" } else { UNSET }.to_owned()),
            ("limits.frame_bytes_max", self.limits.frame_bytes_max.to_string()),
        ];
        match replication.copies {
            Copies::All => settings.push(("replication.mode", "all-to-all".to_owned())),
            Copies::Count(count) => {
                settings.push(("replication.mode", "primary-backup".to_owned()));
                settings.push(("replication.backups", (count.get() - 1).to_string()));
            }
        }
        if session.max_per_user.is_some() {
            settings.push(("session.at_max", word(session.at_max)));
        }
        if persistence.dir.is_some() {
            settings.push(("persistence.without_all_logs", word(persistence.without_all_logs)));
            settings.push(("persistence.max_age", duration(persistence.max_age)));
        }
        if resp.listen.is_some() {
            let final_names = resp.final_names.as_ref().map(|patterns| format!("{patterns:?}"));
            settings.push(("resp.final", optional(final_names)));
            settings.push(("resp.discard", format!("{:?}", resp.discard)));
            settings.push(("resp.key_bytes_max", resp.key_bytes_max.to_string()));
            settings.push(("resp.maxmemory_policy", resp.maxmemory_policy.to_string()));
        }
        let mut settings: BTreeMap<String, String> =
            settings.into_iter().map(|(key, value)| (key.to_owned(), printable(value))).collect();
        if self.program() == Program::NodeWithoutVisitors {
            remove_visitor_settings(&mut settings);
        }
        settings
    }
}

/// For a node that serves no visitors. Nodes compare only the keys that both have.
pub(crate) fn remove_visitor_settings(settings: &mut BTreeMap<String, String>) {
    settings.retain(|key, _| !VISITOR_KEYS.iter().any(|prefix| key.starts_with(prefix)));
}

fn duration(duration: Duration) -> String {
    format_duration(duration).to_string()
}

fn optional(value: Option<impl ToString>) -> String {
    value.map_or_else(|| UNSET.to_owned(), |value| value.to_string())
}

fn printable(value: String) -> String {
    if value.len() <= VALUE_BYTES_MAX && !value.contains(char::is_control) {
        return value;
    }
    let hash = Sha256::digest(value);
    format!(
        "a value with the hash {:08x}",
        u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
    )
}

#[cfg(test)]
mod tests {
    use protocol::NodeProfile;

    use super::*;

    #[test]
    fn shared_settings_have_known_keys_and_fit_into_a_profile() {
        let text = format!(
            "cluster = {{ name = 'shop', seeds = [] }}\n\
             replication.mode = 'primary-backup'\n\
             session.max_per_user = 2\n\
             persistence.dir = 'logs'\n\
             resp = {{ listen = '127.0.0.1:6379', final = ['{}'] }}",
            "x".repeat(VALUE_BYTES_MAX)
        );
        let settings = Config::from_toml(&text, "").unwrap().shared_settings();
        for (key, value) in &settings {
            assert!(Config::keys().contains(key) && value.len() <= VALUE_BYTES_MAX, "{key}");
        }
        assert!(settings.len() * 2 * VALUE_BYTES_MAX < NodeProfile::BYTES_MAX);
    }
}
