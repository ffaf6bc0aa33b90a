//! The short wire form of a batch of deltas. Most of a small delta is times and writers, which take
//! nine bytes each in bincode. Here they are differences from the first time and from the sender.
//!
//! ```text
//! batch     = first time · count · delta …
//! delta     = key · END · deadline · reason
//!           | key · FRAGMENT · changes
//!           | key · WHOLE · created · hard deadline · idle time · user · changes
//! changes   = base · entries of the version that differ · last access · count · attribute …
//! attribute = name · kind, and one bit for `since` · since · content
//! ```
//!
//! Numbers have seven bits per byte, the lowest first (LEB128). Differences have their sign in the
//! lowest bit (zigzag).

use std::borrow::Cow;

use crate::attribute_ref::{AttributeRef, COUNTER, REGISTER, SET, ValueRef};
use crate::name::check as check_name;
use crate::packing::NO_BASE;
use crate::set::Parts;
use crate::{
    AttributeKind, AttributeMap, Delta, DeltaBody, EndReason, HybridTime, Incarnation, OrSet,
    PnCounter, SessionFragment, SessionHeader, SessionKey, Time, Timestamp, Tombstone, UserName,
    VersionVector, WriterTotals,
};

const END: u8 = 0;
const FRAGMENT: u8 = 1;
const WHOLE: u8 = 2;

const ABSENT: u8 = AttributeKind::Absent as u8;
const HAS_SINCE: u8 = 0x80;

/// By their numbers.
const REASONS: [EndReason; 7] = [
    EndReason::Logout,
    EndReason::Forced,
    EndReason::Rotated,
    EndReason::MaxSessions,
    EndReason::Evicted,
    EndReason::Expired,
    EndReason::Conflict,
];

/// Appends the deltas that the process `sender` sends.
pub fn encode(deltas: &[Delta], sender: Incarnation, bytes: &mut Vec<u8>) {
    let first = match deltas.first().map(|delta| &delta.body) {
        Some(DeltaBody::Fragment(change)) => change.version.newest().time(),
        Some(DeltaBody::End(tombstone)) => HybridTime::at(tombstone.deadline).time(),
        None => Time(0),
    };
    let mut writer = Writer { bytes, first, sender };
    writer.number(first.0);
    writer.list(deltas.iter(), Writer::delta);
}

/// The deltas that the process `sender` has encoded; `None` unless `bytes` are exactly one batch.
/// In memory they take up to a hundred times as much, so the caller limits the length.
#[must_use]
pub fn decode(bytes: &[u8], sender: Incarnation) -> Option<Vec<Delta>> {
    let mut reader = Reader { bytes, first: Time(0), sender };
    reader.first = Time(reader.number()?);
    reader.list(Reader::delta).filter(|_| reader.bytes.is_empty())
}

const fn zigzag(value: u64, base: u64) -> u64 {
    let difference = value.wrapping_sub(base).cast_signed();
    (difference << 1 ^ difference >> 63).cast_unsigned()
}

const fn from_zigzag(number: u64, base: u64) -> u64 {
    base.wrapping_add(number >> 1 ^ (number & 1).wrapping_neg())
}

struct Writer<'a> {
    bytes: &'a mut Vec<u8>,
    first: Time,
    sender: Incarnation,
}

impl Writer<'_> {
    fn number(&mut self, mut number: u64) {
        while number > 0x7f {
            self.bytes.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.bytes.push(number.to_le_bytes()[0]);
    }

    fn slice(&mut self, slice: &[u8]) {
        self.number(slice.len() as u64);
        self.bytes.extend_from_slice(slice);
    }

    fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, write: impl Fn(&mut Self, T)) {
        self.number(items.len() as u64);
        items.for_each(|item| write(self, item));
    }

    fn time(&mut self, time: Time) {
        self.number(zigzag(time.0, self.first.0));
    }

    /// The writer, the millisecond, and the counter unless it is zero.
    fn timestamp(&mut self, Timestamp { hlc, incarnation }: Timestamp) {
        let counter = hlc.0 - HybridTime::at(hlc.time()).0;
        self.number(zigzag(incarnation.0, self.sender.0));
        // Both times have 48 bits, so there is room for another bit.
        self.number(zigzag(hlc.time().0, self.first.0) << 1 | u64::from(counter > 0));
        if counter > 0 {
            self.number(counter);
        }
    }

    fn version(&mut self, version: &VersionVector) {
        let stamps = version.iter().map(|(incarnation, hlc)| Timestamp { hlc, incarnation });
        self.list(stamps, Self::timestamp);
    }

    fn delta(&mut self, delta: &Delta) {
        self.bytes.extend_from_slice(&delta.key.0);
        match &delta.body {
            DeltaBody::End(tombstone) => {
                self.bytes.push(END);
                self.time(tombstone.deadline);
                self.bytes.push(tombstone.reason as u8);
            }
            DeltaBody::Fragment(change) => self.fragment(change),
        }
    }

    fn fragment(&mut self, change: &SessionFragment) {
        let SessionFragment { header, base, version, attributes, last_access } = change;
        self.bytes.push(if header.is_some() { WHOLE } else { FRAGMENT });
        if let Some(SessionHeader { created, hard_deadline, idle_ms, user }) = header {
            self.timestamp(*created);
            self.time(*hard_deadline);
            self.number(*idle_ms);
            self.slice(user.as_ref().map_or("", UserName::as_str).as_bytes());
        }
        self.version(base);
        self.version(&version.changes_since(base));
        self.time(*last_access);
        self.number(attributes.len() as u64);
        for (name, attribute) in attributes.views() {
            self.slice(name);
            self.attribute(&attribute);
        }
    }

    fn attribute(&mut self, attribute: &AttributeRef<'_>) {
        let flag = if attribute.since.is_some() { HAS_SINCE } else { 0 };
        self.bytes.push(attribute.kind() as u8 | flag);
        if let Some(since) = attribute.since {
            self.timestamp(since);
        }
        match &attribute.content {
            ValueRef::Absent => {}
            ValueRef::Counter(counter) => self.list(counter.iter(), |writer, (incarnation, it)| {
                writer.timestamp(Timestamp { hlc: it.hlc, incarnation });
                writer.number(it.plus);
                writer.number(it.minus);
            }),
            ValueRef::Set(set) => {
                self.list(set.iter_stamps(), |writer, (element, dots)| {
                    writer.slice(element.bytes());
                    writer.list(dots.iter().copied(), Self::timestamp);
                });
                self.version(set.changed());
            }
            ValueRef::Register(value) => self.slice(value),
        }
    }
}

/// Reads untrusted bytes. It refuses what `Deserialize` of the same types refuses.
struct Reader<'a> {
    bytes: &'a [u8],
    first: Time,
    sender: Incarnation,
}

impl<'a> Reader<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.bytes.split_off_first().copied()
    }

    fn number(&mut self) -> Option<u64> {
        let (mut number, mut shift) = (0, 0);
        loop {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f).checked_shl(shift)?;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
    }

    /// Reads a length. Every item takes at least one byte, so it cannot exceed the rest.
    fn count(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok().filter(|count| *count <= self.bytes.len())
    }

    fn slice(&mut self) -> Option<&'a [u8]> {
        let count = self.count()?;
        self.bytes.split_off(..count)
    }

    fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.slice()?).ok()
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        /// The count is untrusted, so it reserves room for no more items than this.
        const RESERVED_MAX: usize = 16;
        let count = self.count()?;
        let mut items = Vec::with_capacity(count.min(RESERVED_MAX));
        for _ in 0..count {
            items.push(read(self)?);
        }
        Some(items)
    }

    fn time(&mut self) -> Option<Time> {
        Some(Time(from_zigzag(self.number()?, self.first.0)))
    }

    fn timestamp(&mut self) -> Option<Timestamp> {
        let incarnation = Incarnation(from_zigzag(self.number()?, self.sender.0));
        let number = self.number()?;
        let time = Time(from_zigzag(number >> 1, self.first.0));
        let counter = if number & 1 == 1 { self.number()? } else { 0 };
        let hlc = HybridTime(HybridTime::at(time).0.checked_add(counter)?);
        (hlc.time() == time).then_some(Timestamp { hlc, incarnation })
    }

    fn version(&mut self) -> Option<VersionVector> {
        let count = self.count()?;
        let stamps = (0..count).map_while(|_| self.timestamp());
        let version = VersionVector::from_sorted(stamps.map(|it| (it.incarnation, it.hlc)));
        version.ok().filter(|version| version.len() == count)
    }

    fn delta(&mut self) -> Option<Delta> {
        let key = SessionKey(self.bytes.split_off(..SessionKey::BYTES)?.try_into().ok()?);
        let body = match self.byte()? {
            END => {
                let deadline = self.time()?;
                let reason = *REASONS.get(usize::from(self.byte()?))?;
                DeltaBody::End(Tombstone { deadline, reason })
            }
            FRAGMENT => DeltaBody::Fragment(self.fragment(None)?),
            WHOLE => {
                let header = self.header()?;
                DeltaBody::Fragment(self.fragment(Some(header))?)
            }
            _ => return None,
        };
        Some(Delta { key, body })
    }

    fn header(&mut self) -> Option<SessionHeader> {
        let (created, hard_deadline, idle_ms) = (self.timestamp()?, self.time()?, self.number()?);
        let user = match self.text()? {
            "" => None,
            name => Some(UserName::new(name).ok()?),
        };
        Some(SessionHeader { created, hard_deadline, idle_ms, user })
    }

    fn fragment(&mut self, header: Option<SessionHeader>) -> Option<SessionFragment> {
        let base = self.version()?;
        let version = VersionVector::from_changes(&base, &self.version()?);
        let (last_access, attributes) = (self.time()?, self.attributes()?);
        Some(SessionFragment { header, base, version, attributes, last_access })
    }

    /// Packs the attributes straight from the received bytes.
    fn attributes(&mut self) -> Option<AttributeMap> {
        let (mut missing, mut last) = (self.count()?, "");
        let mut attributes = std::iter::from_fn(|| {
            let name = (missing > 0).then(|| self.text())??;
            check_name(name).ok().filter(|()| last < name)?;
            let attribute = self.attribute()?;
            (missing, last) = (missing - 1, name);
            Some((name.as_bytes(), attribute))
        })
        .peekable();
        let base = attributes.peek().and_then(|(_, first)| first.since).unwrap_or(NO_BASE);
        let map = AttributeMap::from_sorted(base, attributes);
        (missing == 0).then_some(map)
    }

    fn attribute(&mut self) -> Option<AttributeRef<'a>> {
        let kind = self.byte()?;
        let since = if kind & HAS_SINCE == 0 { None } else { Some(self.timestamp()?) };
        let content = match kind & !HAS_SINCE {
            ABSENT => ValueRef::Absent,
            COUNTER => ValueRef::Counter(Cow::Owned(self.counter()?)),
            SET => ValueRef::Set(Cow::Owned(self.set()?)),
            REGISTER => ValueRef::Register(self.slice()?),
            _ => return None,
        };
        Some(AttributeRef { since, content })
    }

    fn counter(&mut self) -> Option<PnCounter> {
        let totals = self.list(|reader| {
            let Timestamp { hlc, incarnation } = reader.timestamp()?;
            let (plus, minus) = (reader.number()?, reader.number()?);
            Some((incarnation, WriterTotals { hlc, plus, minus }))
        });
        totals?.try_into().ok()
    }

    fn set(&mut self) -> Option<OrSet> {
        let elements =
            self.list(|reader| Some((reader.slice()?.into(), reader.list(Self::timestamp)?)))?;
        OrSet::try_from(Parts { elements, changed: self.version()? }).ok()
    }
}

#[cfg(test)]
mod tests;
