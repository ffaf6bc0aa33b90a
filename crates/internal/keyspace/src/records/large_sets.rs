//! Finds the few records of a large set or sorted set that a command needs.
//!
//! A member may be in any record of its key. So the node keeps a summary of each record, with a Bloom
//! filter of its members and the bounds of its scores. A command compares the version of each
//! summary with that of its record, so it notices a change no matter which node has made it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds as _};

use parking_lot::Mutex;
use session::{Time, Timestamp, VersionVector};
use xxhash_rust::xxh3::xxh3_64;

use crate::Keyspace;
use crate::host::Host;
use crate::host::sessions::{KeyHash, RecordData, RecordId};
use crate::layout::elements::{Scores, split};
use crate::layout::record::{self, Record, Role};
use crate::limits::{PART_BYTES, SEARCHED_MEMBERS_MAX, SMALL_SET_RECORDS_MAX};
use crate::meaning::entry::Entry;
use crate::records::access::LocalRecords;
use crate::types::{Key, Kind};

/// The summaries of the large sets that this node has used lately. They take about 5 bytes for each
/// member.
#[derive(Default)]
pub(crate) struct LargeSets(Mutex<BTreeMap<KeyHash, LargeSet>>);

#[derive(Default)]
struct LargeSet {
    /// In the order of their ids.
    summaries: Vec<Summary>,
    /// True if a command has used the set since the last call of [`LargeSets::forget_unused`].
    is_used: bool,
}

/// What one version of a record holds.
struct Summary {
    id: RecordId,
    version: VersionVector,
    created: Timestamp,
    /// `None` unless it is a lasting record of a set or sorted set.
    kind: Option<Kind>,
    end: Time,
    has_predecessor: bool,
    bytes: usize,
    lowest_score: f64,
    highest_score: f64,
    /// The words of a Bloom filter. There are none if the record is empty.
    filter: Vec<u64>,
}

/// The bits that stand for a member in a filter. They are all in one word.
#[derive(Clone, Copy)]
struct Fingerprint {
    /// The position of that word, as a fraction of 2^24.
    position: u64,
    bits: u64,
}

/// What a command looks for.
enum Wanted {
    Members(Vec<Fingerprint>),
    Scores(Scores),
}

impl<H: Host> Keyspace<H> {
    /// A partial entry of a large set. It has every record that may hold one of these members, and
    /// few others. `None` if the command must read the whole key.
    pub(crate) fn part_with_members(
        &self,
        key: Key<'_>,
        members: &BTreeSet<&[u8]>,
    ) -> Option<Entry> {
        if members.len() > SEARCHED_MEMBERS_MAX {
            return None;
        }
        let fingerprints = members.iter().map(|member| Fingerprint::of(member)).collect();
        self.part_with(key, &Wanted::Members(fingerprints))
    }

    /// A partial entry for the members that have a score in this range.
    pub(crate) fn part_with_scores(&self, key: Key<'_>, range: Scores) -> Option<Entry> {
        let overlapping = self.part_with(key, &Wanted::Scores(range))?;
        // Another record may have a higher score for such a member, and that score counts.
        let within = overlapping.elements().map(split).filter(|(_, score)| range.contains(score));
        let mut members = BTreeSet::new();
        for (member, _) in within {
            members.insert(member);
            if members.len() > SEARCHED_MEMBERS_MAX {
                return None;
            }
        }
        self.part_with_members(key, &members)
    }

    fn part_with(&self, key: Key<'_>, wanted: &Wanted) -> Option<Entry> {
        let hash = KeyHash::of(key);
        let now = self.now();
        let mut entry = self.read_current_key(&hash, now, |local| {
            let is_small = local.iter().nth(SMALL_SET_RECORDS_MAX).is_none();
            if is_small || local.may_lack() {
                return None;
            }
            let mut sets = self.inner.large_sets.0.lock();
            let set = sets.entry(hash.clone()).or_default();
            set.update(local.iter());
            set.select(wanted, local, now)
        })?;
        if self.with_draft(&hash, |draft| draft.has_ended_record()) == Some(true) {
            return None;
        }
        if self.with_draft(&hash, |draft| draft.is_changed()) == Some(true) {
            let (unread_bytes, mut records) = (entry.unread_bytes, entry.live);
            records.append(&mut entry.empty);
            self.with_draft(&hash, |draft| draft.overlay(&mut records));
            entry = Entry::new(records, now);
            entry.unread_bytes = unread_bytes;
        }
        if !entry.exists() {
            return None;
        }
        self.note_read(&entry);
        Some(entry)
    }
}

impl LargeSets {
    /// Drops the summaries of the sets that no command has used since the last call.
    pub(crate) fn forget_unused(&self) {
        self.0.lock().retain(|_, set| std::mem::take(&mut set.is_used));
    }
}

impl LargeSet {
    /// `records` are all records of the name, in the order of their ids.
    fn update<'a>(&mut self, records: impl Iterator<Item = (RecordId, &'a RecordData)>) {
        self.is_used = true;
        let summaries = &mut self.summaries;
        let mut at = 0;
        for (id, data) in records {
            while at < summaries.len() && summaries[at].id < id {
                summaries.remove(at);
            }
            if at == summaries.len() || summaries[at].id != id {
                summaries.insert(at, Summary::of(id, data));
            } else if summaries[at].version != data.version {
                summaries[at] = Summary::of(id, data);
            }
            at += 1;
        }
        summaries.truncate(at);
    }

    /// Makes an entry of the wanted records, and of those that an addition may use: the newest, the
    /// newest with room, and the empty ones. `None` if the records differ in kind, or if one of
    /// them no longer counts. Only all records together tell what such a key holds.
    fn select(&self, wanted: &Wanted, local: &LocalRecords<'_>, now: Time) -> Option<Entry> {
        let kind = self.summaries.first()?.kind?;
        let mut selected = Vec::new();
        let mut newest: Option<&Summary> = None;
        let mut newest_with_room: Option<&Summary> = None;
        let mut bytes = 0;
        for summary in &self.summaries {
            if summary.kind != Some(kind) || summary.end <= now {
                return None;
            }
            if summary.has_predecessor && local.continues_deleted(local.get(summary.id)?) {
                return None;
            }
            if summary.filter.is_empty() {
                selected.push(summary.id);
                continue;
            }
            if summary.may_have(wanted) {
                selected.push(summary.id);
            }
            if newest.is_none_or(|it| it.created < summary.created) {
                newest = Some(summary);
            }
            if summary.bytes < PART_BYTES
                && newest_with_room.is_none_or(|it| it.created < summary.created)
            {
                newest_with_room = Some(summary);
            }
            bytes += summary.bytes;
        }
        selected.extend(newest.into_iter().chain(newest_with_room).map(|it| it.id));
        selected.sort_unstable();
        selected.dedup();

        let mut records = Vec::with_capacity(selected.len());
        for id in selected {
            records.push(Record::new(id, local.get(id)?.clone())?);
        }
        let mut entry = Entry::new(records, now);
        entry.unread_bytes = bytes - entry.bytes();
        Some(entry)
    }
}

impl Summary {
    fn of(id: RecordId, data: &RecordData) -> Self {
        let kind = match record::identity(data) {
            Some((Role::Data(kind @ (Kind::Set | Kind::SortedSet)), _)) => Some(kind),
            Some(_) | None => None,
        };
        let mut summary = Self {
            id,
            version: data.version.clone(),
            created: data.header.created,
            kind: kind.filter(|_| record::is_lasting(data)),
            end: kind.map_or(Time(0), |kind| record::end_of(data, Role::Data(kind))),
            has_predecessor: record::predecessor(data).is_some(),
            bytes: data.size_bytes(),
            lowest_score: f64::INFINITY,
            highest_score: f64::NEG_INFINITY,
            // With two members for each word, about one filter in 2,000 gives a false answer.
            filter: vec![0; record::elements(data).count().div_ceil(2)],
        };
        for element in record::elements(data) {
            let (member, score) =
                if kind == Some(Kind::SortedSet) { split(element) } else { (element, 0.0) };
            summary.lowest_score = summary.lowest_score.min(score);
            summary.highest_score = summary.highest_score.max(score);
            let fingerprint = Fingerprint::of(member);
            let word = fingerprint.word_among(summary.filter.len());
            summary.filter[word] |= fingerprint.bits;
        }
        summary
    }

    /// The record must not be empty.
    fn may_have(&self, wanted: &Wanted) -> bool {
        match wanted {
            Wanted::Members(members) => members.iter().any(|member| {
                self.filter[member.word_among(self.filter.len())] & member.bits == member.bits
            }),
            Wanted::Scores((start, end)) => {
                (*start, Bound::Unbounded).contains(&self.highest_score)
                    && (Bound::Unbounded, *end).contains(&self.lowest_score)
            }
        }
    }
}

impl Fingerprint {
    /// Six groups of six bits of the hash each choose a bit, and its last 24 bits choose the word.
    fn of(member: &[u8]) -> Self {
        let hash = xxh3_64(member);
        let mut bits = 0;
        for group in 0..6 {
            bits |= 1 << ((hash >> (6 * group)) % 64);
        }
        Self { position: hash >> 40, bits }
    }

    const fn word_among(self, words: usize) -> usize {
        ((self.position * words as u64) >> 24) as usize
    }
}

#[cfg(test)]
mod tests;
