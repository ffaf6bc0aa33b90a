//! Invariants that are checked at every tick.

use protocol::StateRef;
use std::collections::BTreeMap;

use session::{Session, SessionKey};

use super::Net;

/// Each version of a session that any node has held, as entries of writer and time, and its
/// content.
pub(super) type Contents = BTreeMap<(SessionKey, Vec<(u64, u64)>), Session>;

impl Net {
    pub(crate) fn check(&mut self) {
        for host in &mut self.hosts {
            let Some(node) = &host.node else {
                continue;
            };
            let store = node.store();
            assert_eq!(store.root(), store.recomputed_root(), "I-DIGEST");
            let alive =
                |(_, state): &(SessionKey, StateRef<'_>)| matches!(state, StateRef::Alive(_));
            assert_eq!(store.sessions(), store.iter().filter(alive).count());
            assert_eq!(store.sessions() + store.tombstones(), store.iter().count());
            if !self.is_correct {
                continue;
            }
            assert_eq!(host.violations, [], "a correct node was accused of a violation");
            // Rule drop-after-handoff (V9): after dropping a slot, a node may get its data again
            // from a peer that is behind. Other ends stay known.
            host.seen.retain(|key, seen| {
                store.get(*key).is_some() || (seen.is_none() && node.owns(*key))
            });
            for (key, state) in store.iter() {
                let StateRef::Alive(session) = state else {
                    host.seen.insert(key, None);
                    continue;
                };
                let now = (session.version.clone(), session.last_access);
                match host.seen.insert(key, Some(now)) {
                    Some(None) => panic!("I-TOMB: {key:?} came back at {}", host.name),
                    Some(Some((version, last_access))) => assert!(
                        session.version.covers_all(&version) && session.last_access >= last_access,
                        "I-MONO: {key:?} at {} had {version:?}, {last_access:?}; has {:?}, {:?}",
                        host.name,
                        session.version,
                        session.last_access
                    ),
                    None => {}
                }
                let version = session.version.iter().map(|(writer, hlc)| (writer.0, hlc.0));
                let known = self.contents.entry((key, version.collect()));
                let known = known.or_insert_with(|| session.clone());
                assert_eq!(known.header, session.header, "I-DET: {key:?} at {}", host.name);
                assert_eq!(known.attributes, session.attributes, "I-DET: {key:?} at {}", host.name);
            }
        }
    }
}
