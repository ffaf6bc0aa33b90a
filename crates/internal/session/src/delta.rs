//! Deltas: the difference between two copies of a session.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{AttributeMap, Session, SessionHeader, SessionKey, Time, Tombstone, VersionVector};

/// A change of one session. Local writes, replication, repair and fetched copies all arrive as
/// deltas; nothing else changes a copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delta {
    /// Which session.
    pub key: SessionKey,
    /// What changes.
    pub body: DeltaBody,
}

/// What a delta does.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DeltaBody {
    /// Changes attributes or the last access.
    Fragment(SessionFragment),
    /// Ends the session.
    End(Tombstone),
}

/// The attributes in which a copy at `version` differs from a copy at `base`.
///
/// The receiver's version must cover `base` before the merge (rule R3), and covers `version` after
/// it. Most entries of the two are equal, so only the differing entries of `version` are encoded.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SessionFragment {
    /// The session's header. Present if `base` is empty.
    pub header: Option<SessionHeader>,
    /// What the receiver must have before the merge.
    pub base: VersionVector,
    /// What the receiver has after the merge: the sender's version.
    pub version: VersionVector,
    /// The attributes that may be new to a copy at `base`.
    pub attributes: AttributeMap,
    /// The sender's last access.
    pub last_access: Time,
}

impl Serialize for SessionFragment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { header, base, version, attributes, last_access } = self;
        (header, base, version.changes_since(base), attributes, last_access).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SessionFragment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (header, base, changes, attributes, last_access) =
            Deserialize::deserialize(deserializer)?;
        let version = VersionVector::from_changes(&base, &changes);
        Ok(Self { header, base, version, attributes, last_access })
    }
}

/// The receiver's version does not cover the `base` of a delta. A merge would leave a gap that no
/// version vector shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingBase;

impl Session {
    /// The delta that brings a copy at `base` to this version. An empty `base` gives the whole
    /// session.
    // Rule extract-on-send (R2).
    #[must_use]
    pub fn extract(&self, key: SessionKey, base: &VersionVector) -> Delta {
        Delta {
            key,
            body: DeltaBody::Fragment(SessionFragment {
                header: base.is_empty().then(|| self.header.clone()),
                base: base.clone(),
                version: self.version.clone(),
                attributes: self.attributes.changed_since(base),
                last_access: self.last_access,
            }),
        }
    }

    /// Merges a fragment.
    ///
    /// # Errors
    /// [`MissingBase`] if this copy does not cover the fragment's `base`. The copy stays as it is;
    /// the sender has to extract a delta against this copy's version.
    // Rule merge-needs-base (R3).
    pub fn merge(&mut self, change: &SessionFragment) -> Result<(), MissingBase> {
        if !self.version.covers_all(&change.base) {
            return Err(MissingBase);
        }
        self.merge_unchecked(change);
        Ok(())
    }

    /// Merges a fragment without checking its `base`. The caller must know that this copy covers
    /// the base (rule R3).
    pub fn merge_unchecked(&mut self, change: &SessionFragment) {
        self.join_attributes(&change.attributes, &change.version);
        self.last_access = self.last_access.max(change.last_access);
    }

    /// A delta that only updates the last access.
    #[must_use]
    pub fn touch(&self, key: SessionKey, now: Time) -> Delta {
        Delta {
            key,
            body: DeltaBody::Fragment(SessionFragment {
                header: None,
                base: self.version.clone(),
                version: self.version.clone(),
                attributes: AttributeMap::default(),
                last_access: now,
            }),
        }
    }
}

impl SessionFragment {
    /// The session, if this fragment is a whole one.
    #[must_use]
    pub fn into_session(self) -> Option<Session> {
        if !self.base.is_empty() {
            return None;
        }
        Some(Session {
            header: self.header?,
            attributes: self.attributes,
            version: self.version,
            last_access: self.last_access,
        })
    }

    /// The latest time in it, for the check against clock skew (rule H4).
    ///
    /// `version` covers every timestamp of a well-formed fragment.
    #[must_use]
    pub fn newest(&self) -> Time {
        self.version.newest().time().max(self.last_access)
    }

    /// False if no correct peer can have sent it. A merge would break an invariant.
    ///
    /// Well-formed means: `version` covers every timestamp (I-COV); each attribute was written; a
    /// whole session has its header; its [lifetime](SessionHeader::has_valid_lifetime) is valid.
    /// `base` may exceed `version`, because it is the *receiver's* version.
    // Rules merge-needs-base (R3), hard-deadline (T1).
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let is_valid = |header: &SessionHeader| {
            self.version.covers(header.created) && header.has_valid_lifetime()
        };
        (self.header.is_some() || !self.base.is_empty())
            && self.header.as_ref().is_none_or(is_valid)
            && self.attributes.is_well_formed(&self.version)
    }
}

impl Delta {
    /// Upper bound of its size on the wire.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        match &self.body {
            DeltaBody::End(_) => 40,
            DeltaBody::Fragment(change) => {
                let attributes = change.attributes.size_bytes();
                let header = change.header.as_ref().map_or(0, |header| {
                    48 + header.user.as_ref().map_or(0, |user| user.as_str().len())
                });
                48 + attributes + header + (change.base.len() + change.version.len()) * 18
            }
        }
    }
}
