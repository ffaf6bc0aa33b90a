//! What a process tells its peers about its release, its memory and its settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::options::UserLimit;

/// Sent on each new link, and again after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProfile {
    /// The version of its library.
    pub release: String,
    /// Its memory for sessions.
    pub memory: MemoryUse,
    /// The values of the settings that should be equal on all members, by key. None is a secret.
    pub settings: BTreeMap<String, String>,
    /// The limit in its configuration.
    pub configured_limit: Option<UserLimit>,
    /// The limit that it applies.
    pub applied_limit: AppliedLimit,
    /// True if it is an embedding application, or has ever had a peer for which this was true.
    pub knows_application: bool,
}

/// The memory of a node for sessions and tombstones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryUse {
    /// What they take.
    pub bytes: u64,
    /// `limits.memory`
    pub bytes_max: u64,
}

/// The limit for the sessions of one user that a node applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedLimit {
    /// `None` for no limit.
    pub limit: Option<UserLimit>,
    /// True if all members once had this limit in their configurations. Otherwise only sign-ins
    /// are checked, and users keep the sessions that they have.
    pub is_agreed: bool,
}

impl NodeProfile {
    /// The longest encoding. A node keeps one for each peer; a usual one has 600 bytes.
    pub const BYTES_MAX: usize = 8 << 10;

    /// The limit that this node must apply from now on. `has_heard_all` is true if it is a member,
    /// and `peers` includes every other node that may hold sessions.
    // Rule limit-needs-agreement (D15).
    #[must_use]
    pub fn next_limit(&self, peers: &[&Self], has_heard_all: bool) -> AppliedLimit {
        if has_heard_all && peers.iter().all(|it| it.configured_limit == self.configured_limit) {
            return AppliedLimit { limit: self.configured_limit, is_agreed: true };
        }
        let mut candidates = Vec::new();
        for node in peers.iter().chain([&self]) {
            candidates.push(if node.applied_limit.is_agreed {
                node.applied_limit
            } else {
                AppliedLimit { limit: node.configured_limit, is_agreed: false }
            });
        }
        let best = candidates.into_iter().max_by_key(|it| (it.is_agreed, leniency(it.limit)));
        best.unwrap_or_default()
    }

    /// False if a text could disturb a log or a terminal, or a limit allows no session.
    pub(crate) fn is_well_formed(&self) -> bool {
        let mut texts = self.settings.keys().chain(self.settings.values()).chain([&self.release]);
        let limits = [self.configured_limit, self.applied_limit.limit];
        texts.all(|text| !text.contains(char::is_control))
            && limits.iter().flatten().all(|limit| limit.sessions_max > 0)
    }
}

/// Greater for the limit that ends fewer sessions.
const fn leniency(limit: Option<UserLimit>) -> (usize, bool) {
    match limit {
        Some(limit) => (limit.sessions_max, limit.refuses),
        None => (usize::MAX, true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Frame, WireError};

    fn limit(sessions_max: usize) -> Option<UserLimit> {
        Some(UserLimit { sessions_max, refuses: false })
    }

    fn newcomer(configured_limit: Option<UserLimit>) -> NodeProfile {
        NodeProfile { configured_limit, ..NodeProfile::default() }
    }

    fn agreed(limit: Option<UserLimit>) -> AppliedLimit {
        AppliedLimit { limit, is_agreed: true }
    }

    /// Tests rule limit-needs-agreement (D15).
    #[test]
    fn a_limit_changes_only_when_all_members_have_the_new_one() {
        for (old, new) in [(None, limit(1)), (limit(3), limit(1)), (limit(3), None)] {
            let member = NodeProfile { applied_limit: agreed(old), ..newcomer(old) };
            let mut canary = newcomer(new);
            assert_eq!(member.next_limit(&[&canary], true), agreed(old));
            canary.applied_limit = canary.next_limit(&[&member], true);
            assert_eq!(canary.applied_limit, agreed(old));
            assert_eq!(canary.next_limit(&[], false), agreed(old), "it is cut off");
            assert_eq!(canary.next_limit(&[&newcomer(new)], true), agreed(new));
        }
    }

    #[test]
    fn nodes_that_have_never_agreed_apply_the_most_lenient_limit() {
        let applied = newcomer(limit(1)).next_limit(&[&newcomer(limit(4))], true);
        assert_eq!(applied, AppliedLimit { limit: limit(4), is_agreed: false });
    }

    #[test]
    fn a_profile_that_is_too_long_or_malformed_is_refused() {
        for profile in [
            NodeProfile { release: "x".repeat(NodeProfile::BYTES_MAX), ..newcomer(None) },
            NodeProfile { settings: [("key".into(), "a\nb".into())].into(), ..newcomer(None) },
            newcomer(limit(0)),
        ] {
            let bytes = Frame::Profile(Box::new(profile)).encode();
            assert_eq!(Frame::decode(&bytes), Err(WireError::Undecodable));
        }
    }
}
