//! Quarantine for flapping nodes: each removal makes them wait longer before they may join.

use std::collections::BTreeMap;

use protocol::MemberName;
use session::Incarnation;

use super::RemovalPolicy;

/// Names remembered; the largest possible number of members.
const NAMES_MAX: usize = Incarnation::MEMBERS_MAX as usize;

/// Removals of one node.
#[derive(Clone, Copy, Debug)]
struct RemovalHistory {
    /// How often its process disappeared without leaving.
    count: u32,
    /// It may not join before this time, in milliseconds.
    until_ms: u64,
    /// When this record expires, in milliseconds.
    expires_ms: u64,
}

/// Nodes whose processes recently disappeared without leaving.
#[derive(Clone, Debug, Default)]
pub(super) struct Quarantine {
    flaps: BTreeMap<MemberName, RemovalHistory>,
}

impl Quarantine {
    /// Records that a process of this name disappeared without leaving.
    pub(super) fn note(&mut self, name: &MemberName, policy: &RemovalPolicy, now_ms: u64) {
        self.flaps.retain(|_, flaps| now_ms < flaps.expires_ms);
        if self.flaps.len() >= NAMES_MAX && !self.flaps.contains_key(name) {
            let first = self.flaps.iter().min_by_key(|(_, flaps)| flaps.expires_ms);
            if let Some(first) = first.map(|(name, _)| name.clone()) {
                self.flaps.remove(&first);
            }
        }
        let count = self.flaps.get(name).map_or(0, |flaps| flaps.count).saturating_add(1);
        // The first time has no quarantine.
        let doubled =
            count.checked_sub(2).map(|times| 1_u64.checked_shl(times).unwrap_or(u64::MAX));
        let wait_ms = doubled.map_or(0, |times| policy.quarantine_ms_min.saturating_mul(times));
        let until_ms = now_ms.saturating_add(wait_ms.min(policy.quarantine_ms_max));
        let expires_ms = until_ms.saturating_add(policy.forget_ms);
        self.flaps.insert(name.clone(), RemovalHistory { count, until_ms, expires_ms });
    }

    pub(super) fn forget(&mut self, name: &MemberName) {
        self.flaps.remove(name);
    }

    pub(super) fn wait_ms(&self, name: &MemberName, now_ms: u64) -> Option<u64> {
        let until_ms = self.flaps.get(name)?.until_ms;
        until_ms.checked_sub(now_ms).filter(|wait_ms| *wait_ms > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule flapping-quarantine (D6).
    #[test]
    fn bound_names_remembered() {
        let mut quarantine = Quarantine::default();
        let policy = RemovalPolicy::default();
        let name = |number: usize| MemberName::from(&*number.to_string());
        for number in 0..=NAMES_MAX {
            let now_ms = number as u64;
            quarantine.note(&name(number), &policy, now_ms);
            quarantine.note(&name(number), &policy, now_ms);
        }
        assert_eq!(quarantine.flaps.len(), NAMES_MAX);
        assert_eq!(quarantine.wait_ms(&name(0), 5_000), None, "the oldest is forgotten");
        assert!(quarantine.wait_ms(&name(1), 5_000).is_some());
    }
}
