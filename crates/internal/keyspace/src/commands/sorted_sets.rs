//! Commands for sorted sets. An element is a score and a member.
//!
//! A new score replaces the elements of its member that the writer has seen. Concurrent writes
//! leave several elements. The highest score then counts, because session stores use expiry times
//! as scores.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use protocol::limits::EDITS_MAX;
use session::Edit;

use crate::Keyspace;
use crate::atomicity::claims::Purpose;
use crate::error::Result;
use crate::host::Host;
use crate::host::outcomes::Attempt;
use crate::layout::elements::{Scores, join, split};
use crate::layout::record::{self, MEMBERS, Record};
use crate::limits::WRITE_SPREADS_MS;
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::types::{Condition, Key, Kind};

/// When a member gets a score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScoreIf {
    /// Whether the member must exist.
    pub member: Condition,
    /// How the new score must compare with the one before, if there is one.
    pub order: Option<std::cmp::Ordering>,
    /// True if the client learns how many scores have changed.
    pub counts_changed: bool,
}

impl ScoreIf {
    /// No condition.
    pub const ALWAYS: Self = Self { member: Condition::Always, order: None, counts_changed: false };

    fn holds(self, before: Option<f64>, score: f64) -> bool {
        let Some(before) = before else { return self.member != Condition::IfPresent };
        self.member != Condition::IfAbsent
            && score.partial_cmp(&before).is_some_and(|order| {
                order.is_ne() && self.order.is_none_or(|wanted| wanted == order)
            })
    }
}

/// Result of [`Keyspace::set_scores`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScoreCounts {
    /// New members.
    pub added: usize,
    /// Members that got another score.
    pub changed: usize,
}

impl<H: Host> Keyspace<H> {
    /// All members with their scores, ordered by score and then by member.
    pub async fn scores(&self, key: Key<'_>) -> Result<Vec<(Vec<u8>, f64)>> {
        self.scores_within(key, ..).await
    }

    /// Like [`scores`](Self::scores), for the members whose score is in this range.
    pub async fn scores_within(
        &self,
        key: Key<'_>,
        range: impl RangeBounds<f64>,
    ) -> Result<Vec<(Vec<u8>, f64)>> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let mut claim = self.claim(key);
        let part = || self.part_with_scores(key, range);
        let entry = claim.part_or_entry(Purpose::Read(Needs::AllRecords), part).await?;
        let scores = scores_in_range(&entry, range)?.into_iter();
        let mut scores: Vec<_> = scores.map(|(member, score)| (member.to_vec(), score)).collect();
        scores.sort_by(|a, b| a.1.total_cmp(&b.1));
        Ok(scores)
    }

    /// The score of a member.
    pub async fn score(&self, key: Key<'_>, member: &[u8]) -> Result<Option<f64>> {
        let mut claim = self.claim(key);
        let part = || self.part_with_members(key, &BTreeSet::from([member]));
        let entry = claim.part_or_entry(Purpose::Read(Needs::AllRecords), part).await?;
        Ok(scores_of(&entry, |it| it == member)?.into_values().next())
    }

    /// Gives members scores, in this order. No score may be NaN.
    pub async fn set_scores(
        &self,
        key: Key<'_>,
        scores: &[(&[u8], f64)],
        only: ScoreIf,
    ) -> Result<ScoreCounts> {
        let named: BTreeSet<&[u8]> = scores.iter().map(|(member, _)| *member).collect();
        let mut claim = self.claim(key);
        if only != ScoreIf::ALWAYS {
            claim = claim.stopping_writes();
        }
        let purpose =
            if only.member == Condition::IfPresent { Purpose::Change } else { Purpose::Write };
        let part = || self.part_with_members(key, &named);
        loop {
            let entry = claim.part_or_entry(purpose, part).await?;
            let held = scores_of(&entry, |member| named.contains(member))?;
            let mut counts = ScoreCounts::default();
            let mut written = BTreeMap::new();
            // The other owners may still lack an equal score, so a plain write sets it again.
            let is_recent =
                |it: &Record| entry.now.since(it.data.version.newest().time()) < WRITE_SPREADS_MS;
            let repeats = only == ScoreIf::ALWAYS && entry.live.iter().any(is_recent);
            for &(member, score) in scores {
                let before = written.get(member).or_else(|| held.get(member)).copied();
                if only.holds(before, score) {
                    written.insert(member, score);
                    counts.added += usize::from(before.is_none());
                    counts.changed += usize::from(before.is_some());
                } else if repeats {
                    written.insert(member, score);
                }
            }
            // At each request, stores give its session a new score in one sorted set. They must not
            // wait for each other there.
            let is_plain = only == ScoreIf::ALWAYS && counts.added == 0;
            if claim.waits_if(!is_plain && !written.is_empty()).await? {
                continue;
            }
            if entry.is_write_blocked
                || claim.is_written(self.write_scores(key, &entry, written).await).await?
            {
                return Ok(counts);
            }
        }
    }

    /// Removes members, and returns how many existed.
    pub async fn remove_scores(&self, key: Key<'_>, members: &[&[u8]]) -> Result<usize> {
        let named: BTreeSet<&[u8]> = members.iter().copied().collect();
        let part = || self.part_with_members(key, &named);
        self.remove_scored(key, part, |entry| scores_of(entry, |it| named.contains(it))).await
    }

    /// Removes the members whose score is in this range, and returns their number.
    pub async fn remove_scores_within(
        &self,
        key: Key<'_>,
        range: impl RangeBounds<f64>,
    ) -> Result<usize> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let part = || self.part_with_scores(key, range);
        self.remove_scored(key, part, |entry| scores_in_range(entry, range)).await
    }

    /// Removes the members that `select` finds.
    async fn remove_scored(
        &self,
        key: Key<'_>,
        part: impl Fn() -> Option<Entry>,
        select: impl Fn(&Entry) -> Result<BTreeMap<&[u8], f64>>,
    ) -> Result<usize> {
        let mut claim = self.claim(key).deleting();
        loop {
            let entry = claim.part_or_entry(Purpose::Change, &part).await?;
            let removed = select(&entry)?;
            if !claim.waits_if(!removed.is_empty()).await? {
                self.remove_elements(key, &entry, |it| removed.contains_key(split(it).0)).await?;
                return claim.reply(removed.len());
            }
        }
    }

    /// Writes scores. A member that exists stays in its record, so that no read misses it.
    async fn write_scores(
        &self,
        key: Key<'_>,
        entry: &Entry,
        scores: BTreeMap<&[u8], f64>,
    ) -> Result<Attempt> {
        let mut unplaced = scores.clone();
        let mut changes = Vec::new();
        for record in &entry.live {
            let mut edits = Vec::new();
            for held in record::elements(&record.data) {
                let (member, _) = split(held);
                if scores.contains_key(member) {
                    edits.push((held, unplaced.remove(member).map(|it| join(member, it))));
                }
            }
            changes.push((record, edits));
        }
        let new: Vec<Vec<u8>> = unplaced.iter().map(|(member, it)| join(member, *it)).collect();
        let new: Vec<&[u8]> = new.iter().map(Vec::as_slice).collect();
        self.check_room(entry, &new)?;
        for (record, replacements) in changes {
            for part in replacements.chunks(EDITS_MAX / 2 - 1) {
                // Removals come first: one of them may name an element that is inserted again.
                let removals = part.iter().map(|it| Edit::RemoveElement(MEMBERS, it.0.into()));
                let inserted = part.iter().filter_map(|it| it.1.as_deref());
                let insertions = inserted.map(|element| Edit::Insert(MEMBERS, element.into()));
                let edits = entry.guard(removals.chain(insertions).collect());
                if self.edit(record, edits).await? == Attempt::Conflict {
                    return Ok(Attempt::Conflict);
                }
            }
        }
        self.insert_elements((key, Kind::SortedSet), entry, &new).await
    }
}

/// The scores of the members for which `is_wanted` is true.
fn scores_of(entry: &Entry, is_wanted: impl Fn(&[u8]) -> bool) -> Result<BTreeMap<&[u8], f64>> {
    entry.expect(Kind::SortedSet)?;
    let mut scores = BTreeMap::new();
    for (member, score) in entry.elements().map(split).filter(|(member, _)| is_wanted(member)) {
        let highest = scores.entry(member).or_insert(score);
        *highest = score.max(*highest);
    }
    Ok(scores)
}

/// The members whose score is in this range, with their scores.
fn scores_in_range(entry: &Entry, range: Scores) -> Result<BTreeMap<&[u8], f64>> {
    entry.expect(Kind::SortedSet)?;
    let within = entry.elements().map(split).filter(|(_, score)| range.contains(score));
    let mut scores: BTreeMap<&[u8], f64> = within.collect();
    for (member, score) in entry.elements().map(split) {
        if let Some(highest) = scores.get_mut(member) {
            *highest = score.max(*highest);
        }
    }
    scores.retain(|_, score| range.contains(score));
    Ok(scores)
}
