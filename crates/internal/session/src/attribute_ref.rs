//! An attribute that borrows its value: from a packed map, an edit or a received frame.

use std::borrow::Cow;
use std::cmp::Ordering;

use serde::{Deserialize, Serialize, Serializer};

use crate::packing::{Packer, Unpacker};
use crate::{Attribute, AttributeKind, AttributeValue, OrSet, PnCounter, Timestamp, VersionVector};

/// A borrowed [`Attribute`]. Both have the same encoding.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AttributeRef<'a> {
    pub(crate) since: Option<Timestamp>,
    #[serde(borrow)]
    pub(crate) content: ValueRef<'a>,
}

/// A borrowed [`AttributeValue`]. Most attributes are registers, so only these need no copy.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum ValueRef<'a> {
    Absent,
    Counter(Cow<'a, PnCounter>),
    Set(Cow<'a, OrSet>),
    Register(#[serde(borrow, serialize_with = "as_bytes")] &'a [u8]),
}

/// By default, serde writes one element at a time.
fn as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Flags beside the kind of a packed attribute: `since` follows, or is the base of the timestamps.
const SINCE_FOLLOWS: u8 = 0x80;
const SINCE_IS_BASE: u8 = 0x40;

pub(crate) const COUNTER: u8 = AttributeKind::Counter as u8;
pub(crate) const SET: u8 = AttributeKind::Set as u8;
pub(crate) const REGISTER: u8 = AttributeKind::Register as u8;

impl<'a> AttributeRef<'a> {
    /// An attribute that was never written.
    pub(crate) const ABSENT: Self = Self { since: None, content: ValueRef::Absent };

    pub(crate) const fn kind(&self) -> AttributeKind {
        match self.content {
            ValueRef::Absent => AttributeKind::Absent,
            ValueRef::Counter(_) => AttributeKind::Counter,
            ValueRef::Set(_) => AttributeKind::Set,
            ValueRef::Register(_) => AttributeKind::Register,
        }
    }

    /// Merges `other`. `mine` and `theirs` are the version vectors of the two sessions.
    // Rule attribute-join (A2).
    pub(crate) fn join(self, other: Self, mine: &VersionVector, theirs: &VersionVector) -> Self {
        let rank = |a: &Self| (a.since, a.kind());
        match rank(&self).cmp(&rank(&other)) {
            Ordering::Less => other,
            Ordering::Greater => self,
            Ordering::Equal => {
                let content = match (self.content, other.content) {
                    (ValueRef::Counter(mut here), ValueRef::Counter(there)) => {
                        here.to_mut().join(&there);
                        ValueRef::Counter(here)
                    }
                    (ValueRef::Set(mut here), ValueRef::Set(there)) => {
                        here.to_mut().join(&there, mine, theirs);
                        ValueRef::Set(here)
                    }
                    // Equal timestamps come from one write, so these values are equal. A kind that
                    // merges needs its own arm above.
                    (
                        content @ (ValueRef::Absent
                        | ValueRef::Counter(_)
                        | ValueRef::Set(_)
                        | ValueRef::Register(_)),
                        _,
                    ) => content,
                };
                Self { since: self.since, content }
            }
        }
    }

    /// True if a copy at `version` has all of this attribute.
    pub(crate) fn is_covered_by(&self, version: &VersionVector) -> bool {
        self.since.is_none_or(|since| version.covers(since))
            && match &self.content {
                ValueRef::Absent | ValueRef::Register(_) => true,
                ValueRef::Counter(counter) => counter.is_covered_by(version),
                ValueRef::Set(set) => set.is_covered_by(version),
            }
    }

    /// False if no sequence of writes can produce it.
    ///
    /// Each write leaves a timestamp. An attribute without one would never be sent to a peer again.
    pub(crate) fn is_well_formed(&self) -> bool {
        match &self.content {
            ValueRef::Absent | ValueRef::Register(_) => self.since.is_some(),
            ValueRef::Counter(_) => !self.is_covered_by(&VersionVector::new()),
            ValueRef::Set(set) => {
                !self.is_covered_by(&VersionVector::new()) && set.is_well_formed()
            }
        }
    }

    /// Upper bound of its size on the wire.
    pub(crate) fn size_bytes(&self) -> usize {
        24 + match &self.content {
            ValueRef::Absent => 0,
            ValueRef::Counter(counter) => counter.size_bytes(),
            ValueRef::Set(set) => set.size_bytes(),
            ValueRef::Register(value) => value.len(),
        }
    }

    pub(crate) fn pack(&self, packer: &mut Packer) {
        let kind = self.kind() as u8;
        match self.since {
            None => packer.bytes.push(kind),
            Some(since) if since == packer.base => packer.bytes.push(kind | SINCE_IS_BASE),
            Some(since) => {
                packer.bytes.push(kind | SINCE_FOLLOWS);
                packer.timestamp(since);
            }
        }
        match &self.content {
            ValueRef::Absent => {}
            ValueRef::Counter(counter) => counter.pack(packer),
            ValueRef::Set(set) => set.pack(packer),
            ValueRef::Register(value) => packer.bytes.extend_from_slice(value),
        }
    }

    /// The timestamp of a packed register. Most attributes are registers, and most checks need only
    /// the timestamp.
    #[inline]
    pub(crate) fn register_since(packed: &Unpacker<'_>) -> Option<Timestamp> {
        let (kind, since) = unpack_kind_and_since(&mut packed.clone());
        since.filter(|_| kind == REGISTER)
    }

    /// True if a packed attribute was removed.
    pub(crate) fn is_absent(packed: &Unpacker<'_>) -> bool {
        unpack_kind_and_since(&mut packed.clone()).0 == AttributeKind::Absent as u8
    }

    /// The content of a packed attribute, if it is a set.
    pub(crate) fn packed_set(mut packed: Unpacker<'a>) -> Option<Unpacker<'a>> {
        (unpack_kind_and_since(&mut packed).0 == SET).then_some(packed)
    }

    /// Reads up to the end.
    #[inline]
    pub(crate) fn unpack(mut packed: Unpacker<'a>) -> Self {
        let (kind, since) = unpack_kind_and_since(&mut packed);
        let content = match kind {
            REGISTER => ValueRef::Register(packed.bytes),
            COUNTER => ValueRef::Counter(Cow::Owned(PnCounter::unpack(packed))),
            SET => ValueRef::Set(Cow::Owned(OrSet::unpack(packed))),
            _ => {
                debug_assert_eq!(kind, AttributeKind::Absent as u8, "a new kind needs its own arm");
                ValueRef::Absent
            }
        };
        Self { since, content }
    }
}

#[inline]
fn unpack_kind_and_since(packed: &mut Unpacker<'_>) -> (u8, Option<Timestamp>) {
    let first = packed.byte();
    let flags = first & (SINCE_FOLLOWS | SINCE_IS_BASE);
    let since = match flags {
        SINCE_IS_BASE => Some(packed.base),
        SINCE_FOLLOWS => Some(packed.timestamp()),
        _ => None,
    };
    (first ^ flags, since)
}

impl<'a> From<&'a Attribute> for AttributeRef<'a> {
    fn from(attribute: &'a Attribute) -> Self {
        let content = match &attribute.content {
            AttributeValue::Absent => ValueRef::Absent,
            AttributeValue::Counter(counter) => ValueRef::Counter(Cow::Borrowed(counter)),
            AttributeValue::Set(set) => ValueRef::Set(Cow::Borrowed(set)),
            AttributeValue::Register(value) => ValueRef::Register(value.bytes()),
        };
        Self { since: attribute.since, content }
    }
}

impl From<AttributeRef<'_>> for Attribute {
    fn from(attribute: AttributeRef<'_>) -> Self {
        let content = match attribute.content {
            ValueRef::Absent => AttributeValue::Absent,
            ValueRef::Counter(counter) => AttributeValue::Counter(counter.into_owned()),
            ValueRef::Set(set) => AttributeValue::Set(set.into_owned()),
            ValueRef::Register(value) => AttributeValue::Register(value.into()),
        };
        Self { since: attribute.since, content }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HybridTime, Incarnation};

    /// Tests rule attribute-join (A2): the later replacement wins, whatever the kinds; at equal
    /// times the greater kind wins.
    #[test]
    fn the_later_replacement_wins_and_then_the_greater_kind() {
        let since = |hlc| Some(Timestamp { hlc: HybridTime(hlc), incarnation: Incarnation(1) });
        // In ascending order: each one wins over those before it.
        let ascending = [
            Attribute { since: None, content: AttributeValue::Counter(PnCounter::default()) },
            Attribute { since: None, content: AttributeValue::Set(OrSet::default()) },
            Attribute { since: since(1), content: AttributeValue::Absent },
            Attribute { since: since(1), content: AttributeValue::Counter(PnCounter::default()) },
            Attribute { since: since(1), content: AttributeValue::Set(OrSet::default()) },
            Attribute { since: since(1), content: AttributeValue::Register("text".into()) },
            Attribute { since: since(2), content: AttributeValue::Absent },
        ];
        let none = VersionVector::new();
        for (at, low) in ascending.iter().enumerate() {
            for high in &ascending[at..] {
                for (one, other) in [(low, high), (high, low)] {
                    let joined = AttributeRef::from(one).join(other.into(), &none, &none);
                    assert_eq!(Attribute::from(joined), *high);
                }
            }
        }
    }
}
