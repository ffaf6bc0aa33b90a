//! Lists the value of every key as the node understands it, and where it came from.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use protocol::Copies;

use super::cookie::HOST_PREFIX;
use super::units::ByteSize;
use super::{Config, Memory, keys, secret};

/// One key of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EffectiveSetting {
    /// The key with its section.
    pub key: String,
    /// The value in TOML, or a remark in parentheses. It is never a secret.
    pub value: String,
    /// The file or the variable that has set it, or `default`.
    pub source: String,
}

impl Config {
    /// All keys outside of `[app]`, sorted.
    #[doc(hidden)]
    #[must_use]
    pub fn effective_settings(&self) -> Vec<EffectiveSetting> {
        let mut settings = Vec::new();
        for key in Self::keys() {
            if key == keys::MEMBERS && self.cluster.is_fixed() {
                for (name, address) in &self.cluster.members {
                    settings.push(self.effective_setting(&format!("{key}.{name}"), text(address)));
                }
            } else if key != keys::APP {
                let value = self.understood(&key).or_else(|| self.layers.shown(&key));
                let value = value.unwrap_or_else(|| "(not set)".to_owned());
                settings.push(self.effective_setting(&key, value));
            }
        }
        settings
    }

    /// Adds the source to the value of a key, which may be in `[app]`. Hides a secret.
    #[doc(hidden)]
    #[must_use]
    pub fn effective_setting(&self, key: &str, mut value: String) -> EffectiveSetting {
        let mut source = "default".to_owned();
        if let Some(written) = self.layers.find(key) {
            source = self.layers.source_of(key, written).to_string();
            if self.layers.shown(key).is_none() || value.split('"').any(secret::must_be_hidden) {
                "(hidden)".clone_into(&mut value);
            }
        }
        EffectiveSetting { key: key.to_owned(), value, source }
    }

    /// The value after parsing, or the default. `None` if only the written text can be shown.
    fn understood(&self, key: &str) -> Option<String> {
        let Self { node, cluster, replication, session, tls, limits, persistence, resp, .. } = self;
        let cookie = &session.cookie;
        Some(match key {
            "node.listen" => text(node.listen),
            "node.data_dir" => path(node.data_dir.as_ref()?),
            "node.drain_grace" => duration(node.drain_grace),
            "node.drain_timeout" => duration(node.drain_timeout),
            "node.reload_interval" => duration(node.reload_interval),

            "cluster.name" => text(&cluster.name),
            "cluster.seeds" if !cluster.is_fixed() => list(&cluster.seeds),
            "cluster.expect" if cluster.is_expect_set => cluster.expect.to_string(),
            "cluster.voters" => cluster.voters.to_string(),
            "cluster.voter_replace_after" => duration(cluster.voter_replace_after),
            "cluster.return_within" => duration(cluster.return_within),
            "cluster.without_majority" => choice(cluster.without_majority),
            "cluster.withdraw_when_split" => cluster.withdraw_when_split.to_string(),

            "replication.mode" if replication.copies == Copies::All => text("all-to-all"),
            "replication.mode" => text("primary-backup"),
            "replication.backups" => match replication.copies {
                Copies::All => "(no effect in this mode)".to_owned(),
                Copies::Count(copies) => (copies.get() - 1).to_string(),
            },
            "replication.ack" => choice(replication.ack),
            "replication.ack_timeout" => duration(replication.ack_timeout),
            "replication.ack_required" => replication.ack_required.to_string(),

            "session.idle_timeout" => duration(session.idle_timeout),
            "session.anonymous_idle_timeout" => duration(session.anonymous_idle_timeout),
            "session.absolute_timeout" if session.is_absolute_timeout_set => {
                duration(session.absolute_timeout)
            }
            "session.absolute_timeout" => {
                format!("({}; none for the stores)", duration(session.absolute_timeout))
            }
            "session.max_per_user" => session.max_per_user?.to_string(),
            "session.at_max" => choice(session.at_max),
            "session.attributes_max" => session.limits.attributes_max.to_string(),
            "session.session_bytes_max" => size(session.limits.session_bytes_max),
            "session.token_keys" if !self.has_secret() => path(&session.token_keys),
            "session.cookie.name" => text(cookie.name.trim_start_matches(HOST_PREFIX)),
            "session.cookie.token_name" => text(cookie.token_name.trim_start_matches(HOST_PREFIX)),
            "session.cookie.host_prefix" => cookie.name.starts_with(HOST_PREFIX).to_string(),
            "session.cookie.path" => text(&cookie.path),
            "session.cookie.secure" => cookie.secure.to_string(),
            "session.cookie.same_site" => choice(cookie.same_site),
            "session.cookie.partitioned" => cookie.partitioned.to_string(),

            "tls.ca" | "tls.cert" | "tls.key" | "tls.revoked" if self.has_secret() => {
                "(no effect with a secret)".to_owned()
            }
            "tls.ca" => path(&tls.ca),
            "tls.cert" => path(&tls.cert),
            "tls.key" => path(&tls.key),
            "tls.revoked" => path(&self.revoked),

            "limits.memory" => match limits.memory {
                Memory::Auto => format!("(auto: {}MiB)", limits.memory.bytes() >> 20),
                Memory::Bytes(bytes) => text(ByteSize(bytes)),
            },
            "limits.outbox_sessions_max" => limits.outbox_sessions_max.to_string(),
            "limits.frame_bytes_max" => size(limits.frame_bytes_max),
            "limits.lane_queue_bytes_max" => size(limits.lane_queue_bytes_max),
            "limits.lane_inbox_bytes_max" => size(limits.lane_inbox_bytes_max),
            "limits.connections_max" => limits.connections_max.to_string(),
            "limits.handshakes_max" => limits.handshakes_max.to_string(),
            "limits.handshakes_before_retry" => limits.handshakes_before_retry.to_string(),
            "limits.repair_interval" => duration(limits.repair_interval),
            "limits.repair_bytes_per_second" => text(ByteSize(limits.repair_bytes_per_second)),

            "persistence.dir" => path(persistence.dir.as_ref()?),
            "persistence.enabled" if self.layers.find(key).is_some() => {
                persistence.dir.is_some().to_string()
            }
            "persistence.max_age" => duration(persistence.max_age),
            "persistence.without_all_logs" => choice(persistence.without_all_logs),

            "resp.listen" => text(resp.listen.as_ref()?),
            "resp.password_file" => path(resp.password_file.as_ref()?),
            "resp.final" => match &resp.final_names {
                Some(patterns) => list(patterns),
                None => "(the sessions of Spring Session)".to_owned(),
            },
            "resp.discard" => list(&resp.discard),
            "resp.wait_max" => duration(resp.wait_max),
            "resp.connections_max" => resp.connections_max.to_string(),
            "resp.buffers_bytes_max" => size(resp.buffers_bytes_max),
            "resp.key_bytes_max" => size(resp.key_bytes_max),
            "resp.maxmemory_policy" => text(resp.maxmemory_policy),
            "resp.scripts" => resp.scripts.to_string(),
            "resp.flushdb" => resp.flushdb.to_string(),
            _ => return None,
        })
    }
}

/// Quotes a value, and escapes the characters that a terminal would obey.
fn text(value: impl Display) -> String {
    format!("{:?}", value.to_string())
}

fn path(path: &Path) -> String {
    text(path.display())
}

fn duration(duration: Duration) -> String {
    text(format_duration(duration))
}

fn size(bytes: usize) -> String {
    text(ByteSize(bytes as u64))
}

fn list(items: &[impl Display]) -> String {
    let items: Vec<String> = items.iter().map(text).collect();
    format!("[{}]", items.join(", "))
}

fn choice(variant: impl Debug) -> String {
    text(word(variant))
}

/// Spells a variant as the configuration does: `EndOldest` becomes `end-oldest`.
pub(super) fn word(variant: impl Debug) -> String {
    let mut word = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_ascii_uppercase() && !word.is_empty() {
            word.push('-');
        }
        word.push(letter.to_ascii_lowercase());
    }
    word
}
