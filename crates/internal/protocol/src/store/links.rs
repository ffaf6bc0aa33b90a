//! Finds the sessions of a device or a refresh token, however many others their user has.

use std::collections::BTreeSet;

use session::reserved::{DEVICE, STARTED_BY};
use session::{AttributeMap, AttributeName, Session, SessionKey};

/// The memory of one link in a tree whose nodes are two thirds full, in bytes.
const LINK_BYTES: usize = 48;

/// The key of a device or refresh token, then the key of a live session that names it.
#[derive(Clone, Default, Hash)]
pub(super) struct Links(BTreeSet<(SessionKey, SessionKey)>);

impl Links {
    /// Returns the bytes that the links of this session take.
    pub(super) fn insert(&mut self, key: SessionKey, session: &Session) -> usize {
        targets(key, session).filter(|target| self.0.insert((*target, key))).count() * LINK_BYTES
    }

    /// Returns the bytes that are free again.
    pub(super) fn remove(&mut self, key: SessionKey, session: &Session) -> usize {
        targets(key, session).filter(|target| self.0.remove(&(*target, key))).count() * LINK_BYTES
    }

    pub(super) fn to(&self, target: SessionKey) -> impl Iterator<Item = SessionKey> {
        let all = (target, SessionKey([0; _]))..=(target, SessionKey([u8::MAX; _]));
        self.0.range(all).map(|(_, key)| *key)
    }

    /// True if a merge of these attributes may change the links of their session.
    pub(super) fn depend_on(change: &AttributeMap) -> bool {
        const NAMES: [AttributeName; 2] =
            [AttributeName::from_static(DEVICE), AttributeName::from_static(STARTED_BY)];
        NAMES.iter().any(|name| change.contains_key(name))
    }
}

fn targets(key: SessionKey, session: &Session) -> impl Iterator<Item = SessionKey> {
    let attributes = &session.attributes;
    attributes.recorded_device(key).into_iter().chain(attributes.started_by(key))
}
