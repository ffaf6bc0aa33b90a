//! The attributes of a session by name.

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};

use serde::de::{self, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use triomphe::Arc;

use crate::attribute_ref::{AttributeRef, ValueRef};
use crate::name::check as check_name;
use crate::packing::{NO_BASE, Packer, Unpacker};
use crate::reserved::OVERFLOW;
use crate::{
    Attribute, AttributeName, HybridTime, Incarnation, OrSet, PnCounter, Timestamp,
    UnsortedEntries, VersionVector,
};

/// A map sorted by name, in one allocation. Most sessions have few and small attributes, and a tree
/// would take several times their size. Clones share the memory until one changes.
///
/// ```text
/// map       = base of the timestamps · size, and one bit for an overflow · attribute …
/// attribute = length of the name · length of the content · name · content
/// ```
#[derive(Clone, Default)]
pub struct AttributeMap(
    /// `None` if it is empty. This `Arc` has no weak count, which saves 8 bytes.
    Option<Arc<[u8]>>,
);

/// Longest head: 8 bytes for the time of the base, and up to 10 each for its writer and the size.
const HEAD_BYTES_MAX: usize = 28;

/// Enough capacity for the attributes of most deltas.
const SMALL_BYTES: usize = 384;

/// Largest buffer that is kept for the next map. Most sessions are smaller.
const SPARE_BYTES_MAX: usize = 4 << 10;

thread_local! {
    /// The empty buffer of the last [`MapBuilder`]. A write builds several maps on each node, and
    /// new memory would not be in the processor's cache. No result depends on it.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Marks a length that does not fit into one byte. The length follows in eight bytes.
const LONG: u8 = u8::MAX;

/// A packed attribute.
struct Entry<'a> {
    name: &'a [u8],
    content: Unpacker<'a>,
    /// Where the next attribute begins.
    end: usize,
}

impl<'a> Entry<'a> {
    /// The attribute that begins at `start`; `None` at the end of the map.
    #[inline]
    fn at(map: &'a [u8], base: Timestamp, start: usize) -> Option<Self> {
        let (&[name_len, short], mut tail) = map.get(start..)?.split_first_chunk()?;
        let mut len = usize::from(short);
        if short == LONG {
            let (long, after) = tail.split_first_chunk()?;
            len = usize::try_from(u64::from_le_bytes(*long)).ok()?;
            tail = after;
        }
        let (name, tail) = tail.split_at_checked(usize::from(name_len))?;
        let (bytes, tail) = tail.split_at_checked(len)?;
        Some(Self { name, content: Unpacker { bytes, base }, end: map.len() - tail.len() })
    }
}

/// Builds a map from attributes that arrive sorted by name.
struct MapBuilder {
    packer: Packer,
    /// See [`AttributeMap::size_bytes`].
    size: usize,
    /// See [`AttributeMap::has_overflow`].
    has_overflow: bool,
}

impl MapBuilder {
    fn new(base: Timestamp, capacity: usize) -> Self {
        let mut bytes = SPARE.take();
        // `finish` packs the head after the attributes, then moves it in front of them.
        bytes.reserve_exact(2 * HEAD_BYTES_MAX + capacity);
        bytes.extend_from_slice(&[0; HEAD_BYTES_MAX]);
        Self { packer: Packer { bytes, base }, size: 0, has_overflow: false }
    }

    fn push(&mut self, name: &[u8], attribute: &AttributeRef<'_>) {
        self.size += name.len() + attribute.size_bytes();
        self.has_overflow |= name == OVERFLOW.as_bytes();
        let start = self.packer.bytes.len();
        // A name has at most 128 bytes.
        self.packer.bytes.extend_from_slice(&[name.len().to_le_bytes()[0], 0]);
        self.packer.bytes.extend_from_slice(name);
        let rest = self.packer.bytes.len();
        attribute.pack(&mut self.packer);
        let bytes = &mut self.packer.bytes;
        let len = bytes.len() - rest;
        let short = u8::try_from(len).unwrap_or(LONG);
        bytes[start + 1] = short;
        if short == LONG {
            let (long, at, end) = ((len as u64).to_le_bytes(), start + 2, bytes.len());
            bytes.extend_from_slice(&long);
            bytes.copy_within(at..end, at + long.len());
            bytes[at..at + long.len()].copy_from_slice(&long);
        }
    }

    fn finish(self) -> AttributeMap {
        let mut map = AttributeMap::default();
        self.replace(&mut map);
        map
    }

    /// Most changes keep the length of a map. Its memory is then used again, unless a clone shares
    /// it: it has just been read, and new memory would not be in the processor's cache.
    fn replace(self, map: &mut AttributeMap) {
        let Self { mut packer, size, has_overflow } = self;
        let end = packer.bytes.len();
        if end == HEAD_BYTES_MAX {
            map.0 = None;
            return;
        }
        packer.bytes.extend_from_slice(&packer.base.hlc.0.to_le_bytes());
        packer.number(packer.base.incarnation.0);
        packer.number((size as u64) << 1 | u64::from(has_overflow));
        let start = HEAD_BYTES_MAX - (packer.bytes.len() - end);
        packer.bytes.copy_within(end.., start);
        let packed = &packer.bytes[start..end];
        match map.0.as_mut().and_then(Arc::get_mut) {
            Some(own) if own.len() == packed.len() => own.copy_from_slice(packed),
            Some(_) | None => map.0 = Some(packed.into()),
        }
        if packer.bytes.capacity() <= SPARE_BYTES_MAX {
            packer.bytes.clear();
            SPARE.set(packer.bytes);
        }
    }
}

impl AttributeMap {
    /// Number of attributes, removed ones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries().count()
    }

    /// Number of removed attributes.
    pub(crate) fn removed(&self) -> usize {
        self.entries().filter(|entry| AttributeRef::is_absent(&entry.content)).count()
    }

    /// True if there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The packed attributes, and the number with their size and the bit for an overflow.
    #[inline]
    fn body(&self) -> (Unpacker<'_>, usize) {
        let Some((hlc, bytes)) = self.0.as_deref().and_then(<[u8]>::split_first_chunk) else {
            return (Unpacker { bytes: &[], base: NO_BASE }, 0);
        };
        let mut body = Unpacker { bytes, base: NO_BASE };
        let hlc = HybridTime(u64::from_le_bytes(*hlc));
        body.base = Timestamp { hlc, incarnation: Incarnation(body.number()) };
        let summary = usize::try_from(body.number()).unwrap_or(usize::MAX);
        (body, summary)
    }

    #[inline]
    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let (mut start, (Unpacker { bytes, base }, _)) = (0, self.body());
        std::iter::from_fn(move || {
            let entry = Entry::at(bytes, base, start)?;
            start = entry.end;
            Some(entry)
        })
    }

    /// All attributes, borrowed.
    #[inline]
    pub(crate) fn views(&self) -> impl Iterator<Item = (&[u8], AttributeRef<'_>)> {
        self.entries().map(|entry| (entry.name, AttributeRef::unpack(entry.content)))
    }

    /// The attribute with this name, borrowed.
    pub(crate) fn view(&self, name: &AttributeName) -> Option<AttributeRef<'_>> {
        let name = name.as_str().as_bytes();
        let entry = self.entries().find(|entry| entry.name == name)?;
        Some(AttributeRef::unpack(entry.content))
    }

    /// The attribute with this name.
    #[must_use]
    pub fn get(&self, name: &AttributeName) -> Option<Attribute> {
        self.view(name).map(Attribute::from)
    }

    /// The value of a register, borrowed.
    #[must_use]
    pub fn register(&self, name: &str) -> Option<&[u8]> {
        let entry = self.entries().find(|entry| entry.name == name.as_bytes())?;
        match AttributeRef::unpack(entry.content).content {
            ValueRef::Register(value) => Some(value),
            ValueRef::Absent | ValueRef::Counter(_) | ValueRef::Set(_) => None,
        }
    }

    /// The elements of a set, sorted and borrowed. None for another kind of attribute.
    pub fn elements<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let entry = self.entries().find(|entry| entry.name == name.as_bytes());
        let set = entry.and_then(|entry| AttributeRef::packed_set(entry.content));
        set.into_iter().flat_map(OrSet::packed_elements)
    }

    /// The names of the registers, sorted. No value is copied.
    pub fn register_names(&self) -> impl Iterator<Item = AttributeName> + '_ {
        let registers = self.views().filter(|(_, it)| matches!(it.content, ValueRef::Register(_)));
        registers.map(|(name, _)| AttributeName::unpack(name))
    }

    /// The counters, sorted by name. No other attribute is copied.
    pub fn counters(&self) -> impl Iterator<Item = (AttributeName, PnCounter)> + '_ {
        self.views().filter_map(|(name, attribute)| match attribute.content {
            ValueRef::Counter(counter) => Some((AttributeName::unpack(name), counter.into_owned())),
            ValueRef::Absent | ValueRef::Set(_) | ValueRef::Register(_) => None,
        })
    }

    /// True if there is an attribute with this name.
    #[must_use]
    pub fn contains_key(&self, name: &AttributeName) -> bool {
        self.view(name).is_some()
    }

    /// Inserts an attribute and returns the previous value.
    pub fn insert(&mut self, name: &AttributeName, attribute: &Attribute) -> Option<Attribute> {
        let mut replaced = None;
        let changed =
            self.changed([(name.as_str().as_bytes(), attribute)], 0, |held, attribute| {
                replaced = held.map(Attribute::from);
                attribute.into()
            });
        changed.replace(self);
        replaced
    }

    /// Names and attributes, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (AttributeName, Attribute)> + '_ {
        self.views().map(|(name, attribute)| (AttributeName::unpack(name), attribute.into()))
    }

    /// Bytes on the heap, including the reference count.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |bytes| bytes.len() + size_of::<usize>())
    }

    /// The size of all names and attributes, for limits.
    pub(crate) fn size_bytes(&self) -> usize {
        self.body().1 >> 1
    }

    /// True if an attribute has the name [`OVERFLOW`]. Each commit asks, so this does not search.
    pub(crate) fn has_overflow(&self) -> bool {
        self.body().1 & 1 == 1
    }

    /// True if `version` covers all attributes, and each of them was written.
    pub(crate) fn is_well_formed(&self, version: &VersionVector) -> bool {
        self.entries().all(|entry| match AttributeRef::register_since(&entry.content) {
            Some(since) => version.covers(since),
            None => {
                let attribute = AttributeRef::unpack(entry.content);
                attribute.is_well_formed() && attribute.is_covered_by(version)
            }
        })
    }

    /// The attributes with changes that a copy at `version` lacks.
    pub(crate) fn changed_since(&self, version: &VersionVector) -> Self {
        if version.is_empty() {
            return self.clone();
        }
        let is_lacking = |entry: &Entry<'_>| match AttributeRef::register_since(&entry.content) {
            Some(since) => !version.covers(since),
            None => !AttributeRef::unpack(entry.content.clone()).is_covered_by(version),
        };
        let lacking = self.entries().filter(is_lacking);
        let lacking = lacking.map(|entry| (entry.name, AttributeRef::unpack(entry.content)));
        Self::from_sorted(self.body().0.base, lacking)
    }

    /// Merges `other`. `mine` and `theirs` are the version vectors of the two sessions.
    pub(crate) fn join(&mut self, other: &Self, mine: &VersionVector, theirs: &VersionVector) {
        if self.is_empty() {
            *self = other.clone();
        } else if !other.is_empty() {
            let joined = self.changed(other.views(), other.heap_bytes(), |held, new| match held {
                Some(held) => held.join(new, mine, theirs),
                None => new,
            });
            joined.replace(self);
        }
    }

    /// The map after `changes`, which are sorted by name. `change` gets the current attribute, if
    /// there is one, and returns the new one. `grows_by` is an estimate.
    fn changed<'a, T>(
        &'a self,
        changes: impl IntoIterator<Item = (&'a [u8], T)>,
        grows_by: usize,
        mut change: impl FnMut(Option<AttributeRef<'a>>, T) -> AttributeRef<'a>,
    ) -> MapBuilder {
        let (Unpacker { bytes: map, base }, summary) = self.body();
        let mut builder = MapBuilder::new(base, map.len() + grows_by);
        builder.size = summary >> 1;
        builder.has_overflow = summary & 1 == 1;
        // Everything before this position has been copied.
        let mut copied = 0;
        for (name, value) in changes {
            let (mut at, mut held) = (copied, None);
            while let Some(entry) = Entry::at(map, base, at) {
                match entry.name.cmp(name) {
                    Ordering::Less => at = entry.end,
                    Ordering::Equal => {
                        held = Some(entry);
                        break;
                    }
                    Ordering::Greater => break,
                }
            }
            builder.packer.bytes.extend_from_slice(&map[copied..at]);
            copied = held.as_ref().map_or(at, |entry| entry.end);
            let held = held.map(|entry| AttributeRef::unpack(entry.content));
            builder.size -= held.as_ref().map_or(0, |held| name.len() + held.size_bytes());
            builder.push(name, &change(held, value));
        }
        builder.packer.bytes.extend_from_slice(&map[copied..]);
        builder
    }

    /// Packs attributes that are sorted by name. Timestamps soon after `base` take few bytes.
    pub(crate) fn from_sorted<'a>(
        base: Timestamp,
        attributes: impl Iterator<Item = (&'a [u8], AttributeRef<'a>)>,
    ) -> Self {
        let mut builder = MapBuilder::new(base, SMALL_BYTES);
        attributes.for_each(|(name, attribute)| builder.push(name, &attribute));
        builder.finish()
    }
}

impl FromIterator<(AttributeName, Attribute)> for AttributeMap {
    fn from_iter<I: IntoIterator<Item = (AttributeName, Attribute)>>(attributes: I) -> Self {
        let sorted: BTreeMap<AttributeName, Attribute> = attributes.into_iter().collect();
        let views =
            sorted.iter().map(|(name, attribute)| (name.as_str().as_bytes(), attribute.into()));
        Self::from_sorted(NO_BASE, views)
    }
}

impl Serialize for AttributeMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        for (name, attribute) in self.views() {
            list.serialize_element(&(PackedName(name), attribute))?;
        }
        list.end()
    }
}

/// A name that was checked before it was packed.
struct PackedName<'a>(&'a [u8]);

impl Serialize for PackedName<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            AttributeName::unpack(self.0).serialize(serializer)
        } else {
            // A string is encoded like its bytes.
            serializer.serialize_bytes(self.0)
        }
    }
}

impl<'de> Deserialize<'de> for AttributeMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct SortedVisitor;
        impl<'de> Visitor<'de> for SortedVisitor {
            type Value = AttributeMap;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("attributes sorted by name")
            }

            // The length is untrusted, so do not preallocate.
            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<AttributeMap, A::Error> {
                let mut next = seq.next_element::<(&str, AttributeRef<'_>)>()?;
                let Some((_, first)) = &next else { return Ok(AttributeMap::default()) };
                let base = first.since;
                let mut builder = MapBuilder::new(base.unwrap_or(NO_BASE), SMALL_BYTES);
                while let Some((name, attribute)) = next {
                    check_name(name).map_err(de::Error::custom)?;
                    builder.push(name.as_bytes(), &attribute);
                    next = seq.next_element()?;
                    if next.as_ref().is_some_and(|(next, _)| *next <= name) {
                        return Err(de::Error::custom(UnsortedEntries));
                    }
                }
                Ok(builder.finish())
            }
        }
        deserializer.deserialize_seq(SortedVisitor)
    }
}

impl PartialEq for AttributeMap {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0 || self.iter().eq(other.iter())
    }
}

impl Eq for AttributeMap {}

impl Hash for AttributeMap {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|attribute| attribute.hash(state));
    }
}

impl fmt::Debug for AttributeMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{AttributeValue, EncodedValue};

    #[test]
    fn bound_spare_bytes_max() {
        for (value_bytes, is_kept) in [(SPARE_BYTES_MAX / 4, true), (SPARE_BYTES_MAX, false)] {
            let content = AttributeValue::Register(vec![7; value_bytes].into());
            let name = AttributeName::from_static("a");
            AttributeMap::default().insert(&name, &Attribute { since: None, content });
            let spare = SPARE.take();
            assert_eq!((spare.len(), spare.capacity() > 0), (0, is_kept));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn attributes_are_a_map(steps in prop::collection::vec(("[a-e]|z|replica[.]overflow", prop_oneof![240_usize..270, 0_usize..70_000]), 0..20)) {
            let (mut attributes, mut model) = (AttributeMap::default(), BTreeMap::new());
            for (name, len) in steps {
                let name = AttributeName::new(name).expect("a short name");
                let content = AttributeValue::Register(EncodedValue::from(vec![7; len]));
                let attribute = Attribute { since: None, content };
                let before = attributes.insert(&name, &attribute);
                prop_assert_eq!(before, model.insert(name.clone(), attribute));
                prop_assert_eq!(attributes.get(&name), model.get(&name).cloned());
                prop_assert_eq!(attributes.contains_key(&name), model.contains_key(&name));
                prop_assert_eq!(attributes.register(name.as_str()).map(<[u8]>::len), Some(len));
                prop_assert_eq!((attributes.len(), attributes.is_empty()), (model.len(), model.is_empty()));
                let size: usize = model.iter().map(|(name, a)| name.as_str().len() + AttributeRef::from(a).size_bytes()).sum();
                prop_assert_eq!(attributes.size_bytes(), size);
                prop_assert_eq!(attributes.has_overflow(), model.keys().any(|name| name.as_str() == OVERFLOW));
                prop_assert!(attributes.iter().eq(model.clone()));
            }
            let again: AttributeMap = model.into_iter().rev().collect();
            prop_assert_eq!(again, attributes);
        }
    }
}
