//! Runs the commands for sorted sets.

use std::ops::Range;

use keyspace::{Key, Result, ScoreIf};
use replica::keyspace::Keyspace;
use resp::{Reply, Score, Selection, SortedSetCommand};

use crate::execute::{condition, slices};
use crate::server::Shared;

pub(crate) async fn run(
    shared: &Shared,
    keys: &Keyspace,
    key: Key<'_>,
    command: SortedSetCommand,
) -> Result<Reply> {
    Ok(match command {
        SortedSetCommand::Add(..) if shared.discarded.matches(key.name) => Reply::Integer(0),
        SortedSetCommand::Add(scores, options) => {
            let scores: Vec<_> = scores.iter().map(|(member, it)| (&member[..], it.0)).collect();
            let only = ScoreIf {
                member: condition(options.condition),
                order: options.order,
                counts_changed: options.counts_changed,
            };
            let counts = keys.set_scores(key, &scores, only).await?;
            Reply::count(counts.added + if options.counts_changed { counts.changed } else { 0 })
        }
        SortedSetCommand::Remove(members) => {
            Reply::count(keys.remove_scores(key, &slices(&members)).await?)
        }
        SortedSetCommand::RemoveByScore(range) => {
            Reply::count(keys.remove_scores_within(key, range.bounds()).await?)
        }
        SortedSetCommand::Score(member) => {
            keys.score(key, &member).await?.map_or(Reply::Null, |it| Reply::Score(Score(it)))
        }
        SortedSetCommand::Count(range) => {
            Reply::count(keys.scores_within(key, range.bounds()).await?.len())
        }
        SortedSetCommand::Range { selection, is_reversed, with_scores } => {
            let mut members = match selection {
                Selection::Ranks(..) => keys.scores(key).await?,
                Selection::Scores { range, .. } => keys.scores_within(key, range.bounds()).await?,
            };
            if is_reversed {
                members.reverse();
            }
            let selected = select(members, selection).into_iter();
            match with_scores {
                true => Reply::Scored(selected.map(|it| (it.0.into(), Score(it.1))).collect()),
                false => Reply::Array(selected.map(|(member, _)| member.into()).collect()),
            }
        }
    })
}

fn select(mut members: Vec<(Vec<u8>, f64)>, selection: Selection) -> Vec<(Vec<u8>, f64)> {
    match selection {
        Selection::Ranks(first, last) => members.drain(ranks(first, last, members.len())).collect(),
        Selection::Scores { skipped, count, .. } => {
            members.into_iter().skip(skipped).take(count).collect()
        }
    }
}

/// The positions from `first` to `last` that a list of this length has.
fn ranks(first: i64, last: i64, length: usize) -> Range<usize> {
    let signed_length = i64::try_from(length).unwrap_or(i64::MAX);
    let from_start = |rank: i64| if rank < 0 { rank + signed_length } else { rank };
    let within = |rank: i64| usize::try_from(rank).unwrap_or(0).min(length);
    let end = within(from_start(last).saturating_add(1));
    within(from_start(first)).min(end)..end
}
