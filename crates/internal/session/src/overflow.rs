//! The overflow: registers whose names leave no trace when they are removed.
//!
//! A removed attribute keeps its name (rule R4), so a session that uses a new name for each
//! operation would run out of names. Such a session gets one more attribute, a set, and new
//! registers become its elements. A set forgets what was removed, and needs no new way to merge.
//!
//! ```text
//! element = length of the name · name · value
//! ```

use std::borrow::Cow;

use crate::attribute_ref::ValueRef;
use crate::reserved::{self, OVERFLOW};
use crate::{
    Attribute, AttributeKind, AttributeName, AttributeValue, Edit, EncodedValue, OrSet, Session,
    SessionLimits, Timestamp, VersionVector,
};

pub(crate) static OVERFLOW_NAME: AttributeName = AttributeName::from_static(OVERFLOW);

/// The overflow begins when removed attributes take one in this many names. The rest is left for
/// counters and sets, which always need a name.
const REMOVED_SHARE: usize = 10;

impl Session {
    /// The edit that gives this session an overflow, if it needs one before it takes a new name.
    #[must_use]
    pub fn begin_overflow(&self, limits: &SessionLimits) -> Option<Edit> {
        let removed = self.attributes.removed();
        if removed == 0 || self.attributes.has_overflow() {
            return None;
        }
        let is_short = removed >= limits.attributes_max / REMOVED_SHARE
            || self.attributes.len() >= limits.attributes_max;
        // The empty element is no register. It only creates the set.
        is_short.then(|| Edit::Insert(OVERFLOW_NAME.clone(), "".into()))
    }

    /// The attribute with this name, wherever it is stored.
    // Rule overflow-registers (A6).
    #[must_use]
    pub fn attribute(&self, name: &AttributeName) -> Option<Attribute> {
        let named = self.attributes.get(name);
        let Some(overflow) = self.overflow() else { return named };
        let register = overflow.register(name);
        register.filter(|register| wins(register, named.as_ref().and_then(|a| a.since))).or(named)
    }

    pub(crate) fn overflow(&self) -> Option<Overflow> {
        if !self.attributes.has_overflow() {
            return None;
        }
        match self.attributes.view(&OVERFLOW_NAME)?.content {
            ValueRef::Set(set) => Some(Overflow(set.into_owned())),
            ValueRef::Absent | ValueRef::Counter(_) | ValueRef::Register(_) => None,
        }
    }

    /// The number of attributes that are not absent.
    #[must_use]
    pub fn present_count(&self) -> usize {
        if self.attributes.has_overflow() {
            return self.present().count();
        }
        self.attributes.len() - self.attributes.removed()
    }

    /// The attributes that are not absent, sorted by name.
    pub fn present(&self) -> impl Iterator<Item = (AttributeName, AttributeValue)> + '_ {
        let mut all: Vec<_> = self.attributes.iter().collect();
        if let Some(overflow) = self.overflow() {
            all.retain(|(name, _)| *name != OVERFLOW_NAME);
            for (name, register) in overflow.registers() {
                match all.binary_search_by(|(other, _)| other.cmp(&name)) {
                    Ok(at) if wins(&register, all[at].1.since) => all[at].1 = register,
                    Ok(_) => {}
                    Err(at) => all.insert(at, (name, register)),
                }
            }
        }
        let contents = all.into_iter().map(|(name, attribute)| (name, attribute.content));
        contents.filter(|(_, content)| content.kind() != AttributeKind::Absent)
    }

    /// The registers, sorted by name. Only a session with an overflow copies the values.
    #[must_use]
    pub fn registers(&self) -> Vec<(AttributeName, Cow<'_, [u8]>)> {
        let mut registers = Vec::new();
        if self.attributes.has_overflow() {
            for (name, content) in self.present() {
                if let AttributeValue::Register(value) = content {
                    registers.push((name, Cow::Owned(value.bytes().to_vec())));
                }
            }
        } else {
            for (name, attribute) in self.attributes.views() {
                if let ValueRef::Register(value) = attribute.content {
                    registers.push((AttributeName::unpack(name), Cow::Borrowed(value)));
                }
            }
        }
        registers
    }
}

/// True if a register of the overflow hides another attribute of its name. Concurrent writes can
/// store a name several times; the later one wins, as in rule A2.
pub(crate) fn wins(register: &Attribute, other_since: Option<Timestamp>) -> bool {
    register.since > other_since
}

/// The set of the overflow, read as registers. The dot of an element is its `since`.
pub(crate) struct Overflow(pub(crate) OrSet);

impl Overflow {
    /// False for the library's own attributes: nodes look them up by name.
    pub(crate) fn takes(name: &AttributeName) -> bool {
        !name.as_str().starts_with(reserved::PREFIX)
    }

    /// The latest register with this name.
    pub(crate) fn register(&self, name: &AttributeName) -> Option<Attribute> {
        let named = self.registers().filter(|(other, _)| other == name);
        named.map(|(_, register)| register).max_by_key(|register| register.since)
    }

    fn registers(&self) -> impl Iterator<Item = (AttributeName, Attribute)> {
        self.0.iter_stamps().filter_map(|(element, dots)| {
            let (name, value) = split(element)?;
            let content = AttributeValue::Register(value.into());
            let register = Attribute { since: dots.last().copied(), content };
            Some((AttributeName::new(name).ok()?, register))
        })
    }

    /// Removes the registers with this name from a copy at `version`; false if there are none.
    pub(crate) fn remove(
        &mut self,
        name: &AttributeName,
        stamp: Timestamp,
        version: &VersionVector,
    ) -> bool {
        let has_name = |element: &&EncodedValue| {
            split(element).is_some_and(|(other, _)| other == name.as_str())
        };
        let elements: Vec<_> = self.0.iter().filter(has_name).cloned().collect();
        for element in &elements {
            self.0.remove(element, stamp, version);
        }
        !elements.is_empty()
    }

    /// Adds a register. Remove its earlier values first.
    pub(crate) fn insert(&mut self, name: &AttributeName, value: &EncodedValue, stamp: Timestamp) {
        let name = name.as_str().as_bytes();
        // A name has at most 128 bytes.
        let element = [&name.len().to_le_bytes()[..1], name, value.bytes()].concat();
        self.0.insert(&element.into(), stamp, &VersionVector::new());
    }
}

/// The name and the value in an element.
fn split(element: &EncodedValue) -> Option<(&str, &[u8])> {
    let (&length, rest) = element.bytes().split_first()?;
    let (name, value) = rest.split_at_checked(length.into())?;
    Some((str::from_utf8(name).ok()?, value))
}
