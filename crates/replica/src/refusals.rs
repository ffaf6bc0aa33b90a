//! What the Redis port has refused. Many applications ignore an error of their store, so each kind
//! is logged once and stays in the status.

use std::collections::BTreeMap;
use std::time::SystemTime;

use humantime_serde::re::humantime::format_rfc3339_seconds;
use parking_lot::Mutex;
use serde::Serialize;

/// Most kinds that are kept. The port has fewer: one for each command of Redis, and one for each of
/// its errors.
const KINDS_MAX: usize = 512;

/// One kind of refusal of the Redis port, since the start of this process.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RefusalStatus {
    /// The first refusal of this kind, and its remedy.
    pub message: String,
    /// How often it has happened.
    pub count: u64,
    /// When it last happened, as RFC 3339 writes it.
    pub last: String,
}

#[derive(Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<String, Refusal>>);

struct Refusal {
    message: String,
    count: u64,
    last: SystemTime,
}

impl Refusals {
    /// Returns true for the first refusal of its kind.
    pub(crate) fn count(&self, kind: &str, message: &str, now: SystemTime) -> bool {
        let mut all = self.0.lock();
        if let Some(known) = all.get_mut(kind) {
            known.count += 1;
            known.last = now;
            return false;
        }
        let has_room = all.len() < KINDS_MAX;
        if has_room {
            all.insert(
                kind.to_owned(),
                Refusal { message: message.to_owned(), count: 1, last: now },
            );
        }
        has_room
    }

    /// The latest come first.
    pub(crate) fn status(&self) -> Vec<RefusalStatus> {
        let status = |refusal: &Refusal| RefusalStatus {
            message: refusal.message.clone(),
            count: refusal.count,
            last: format_rfc3339_seconds(refusal.last).to_string(),
        };
        let mut all: Vec<RefusalStatus> = self.0.lock().values().map(status).collect();
        all.sort_by(|one, other| other.last.cmp(&one.last));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_kinds_max() {
        let refusals = Refusals::default();
        let is_new = |kind: &usize| refusals.count(&kind.to_string(), "", SystemTime::UNIX_EPOCH);
        assert_eq!((0..=KINDS_MAX).filter(is_new).count(), KINDS_MAX);
        assert!(!is_new(&0));
        let counted: u64 = refusals.status().iter().map(|refusal| refusal.count).sum();
        assert_eq!(counted, KINDS_MAX as u64 + 1);
    }
}
