//! Reads the commands for sorted sets. Stores keep the times at which sessions expire in them.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;

use super::arguments::{Arguments, integer, name};
use super::{Command, CommandError, Condition, KeyCommand, Parsed, Parser};

/// A command for one sorted set.
#[derive(Clone, PartialEq, Eq)]
pub enum SortedSetCommand {
    /// `ZADD`
    Add(Vec<(Bytes, Score)>, ScoreOptions),
    /// `ZREM`
    Remove(Vec<Bytes>),
    /// `ZREMRANGEBYSCORE`
    RemoveByScore(ScoreRange),
    /// `ZSCORE`
    Score(Bytes),
    /// `ZCOUNT`, `ZCARD`
    Count(ScoreRange),
    /// `ZRANGE`, `ZREVRANGE`, `ZRANGEBYSCORE`, `ZREVRANGEBYSCORE`
    Range {
        /// Which members.
        selection: Selection,
        /// True if the highest score comes first.
        is_reversed: bool,
        /// `WITHSCORES`
        with_scores: bool,
    },
}

/// The options of `ZADD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScoreOptions {
    /// `NX`, `XX`
    pub condition: Condition,
    /// `GT`, `LT`: how a new score must compare with the one before.
    pub order: Option<Ordering>,
    /// `CH`: the reply also counts members that got another score.
    pub counts_changed: bool,
}

/// Some members of a sorted set, in the order of the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    /// From one position to another, both included. Negative ones count from the end.
    Ranks(i64, i64),
    /// Those with such a score.
    Scores {
        /// The scores.
        range: ScoreRange,
        /// How many of these members are left out first.
        skipped: usize,
        /// The most members after that.
        count: usize,
    },
}

/// The scores between two bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScoreRange(Bound<Score>, Bound<Score>);

/// A number that may be infinite. No command has NaN.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub struct Score(pub f64);

impl Eq for Score {}

impl Score {
    /// Reads a score as clients and Redis write it.
    ///
    /// # Errors
    /// The text is no number.
    pub fn parse(text: &[u8]) -> Result<Self, CommandError> {
        let number = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
        // Digits that are too many for a score do not mean infinity.
        let is_word = !text.iter().any(u8::is_ascii_digit);
        let number = number.filter(|it| it.is_finite() || (it.is_infinite() && is_word));
        number.map(Self).ok_or(CommandError::NotAFloat)
    }
}

/// The shortest text that reads as the same number.
impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(number) = self;
        let is_plain = *number == 0.0 || (1e-4..1e17).contains(&number.abs());
        if is_plain { write!(f, "{number}") } else { write!(f, "{number:e}") }
    }
}

impl ScoreRange {
    const ALL: Self = Self(Bound::Unbounded, Bound::Unbounded);

    /// The lower and the upper bound.
    #[must_use]
    pub fn bounds(self) -> (Bound<f64>, Bound<f64>) {
        (self.0.map(|score| score.0), self.1.map(|score| score.0))
    }

    fn parse(min: &[u8], max: &[u8]) -> Result<Self, CommandError> {
        let bound = |text: &[u8]| match text.strip_prefix(b"(") {
            Some(text) => Score::parse(text).map(Bound::Excluded),
            None => Score::parse(text).map(Bound::Included),
        };
        Ok(Self(bound(min)?, bound(max)?))
    }
}

pub(super) fn parser(command: &[u8]) -> Option<Parser> {
    use SortedSetCommand::{Count, Remove, RemoveByScore, Score};
    let parser: Parser = match command {
        b"zadd" => add,
        b"zrem" => |it| Ok(for_key(it.name()?, Remove(it.values()?))),
        b"zremrangebyscore" => |it| with_scores(it, RemoveByScore),
        b"zscore" => |it| Ok(for_key(it.name()?, Score(it.required()?))),
        b"zcard" => |it| Ok(for_key(it.name()?, Count(ScoreRange::ALL))),
        b"zcount" => |it| with_scores(it, Count),
        b"zrange" => |it| range(it, None),
        b"zrevrange" => |it| range(it, Some(Form { is_by_score: false, is_reversed: true })),
        b"zrangebyscore" => |it| range(it, Some(Form { is_by_score: true, is_reversed: false })),
        b"zrevrangebyscore" => |it| range(it, Some(Form { is_by_score: true, is_reversed: true })),
        _ => return None,
    };
    Some(parser)
}

fn for_key(name: Bytes, command: SortedSetCommand) -> Command {
    Command::Key(name, KeyCommand::SortedSet(command))
}

fn with_scores(arguments: &mut Arguments, command: fn(ScoreRange) -> SortedSetCommand) -> Parsed {
    let [key, min, max] = arguments.exactly()?;
    Ok(for_key(name(key)?, command(ScoreRange::parse(&min, &max)?)))
}

fn add(arguments: &mut Arguments) -> Parsed {
    let key = arguments.name()?;
    let first = arguments.required()?;
    let words = [vec![first], arguments.values()?].concat();
    let is = |word: &Bytes, option: &str| word.eq_ignore_ascii_case(option.as_bytes());
    let is_option =
        |word: &&Bytes| ["nx", "xx", "gt", "lt", "ch", "incr"].iter().any(|it| is(word, it));
    let (options, pairs) = words.split_at(words.iter().take_while(is_option).count());
    let has = |option| options.iter().any(|word| is(word, option));
    if has("incr") {
        return Err(CommandError::Unsupported("ZADD with INCR"));
    }
    let order = match (has("gt"), has("lt")) {
        (false, false) => None,
        (true, false) => Some(Ordering::Greater),
        (false, true) => Some(Ordering::Less),
        (true, true) => return Err(CommandError::Syntax),
    };
    let condition = match (has("nx"), has("xx")) {
        (false, false) => Condition::Always,
        (false, true) => Condition::IfPresent,
        (true, false) if order.is_none() => Condition::IfAbsent,
        (true, _) => return Err(CommandError::Syntax),
    };
    let (pairs @ [_, ..], []) = pairs.as_chunks() else { return Err(CommandError::Syntax) };
    let scores = pairs.iter().map(|[score, member]| Ok((member.clone(), Score::parse(score)?)));
    let scores = scores.collect::<Result<_, CommandError>>()?;
    let options = ScoreOptions { condition, order, counts_changed: has("ch") };
    Ok(for_key(key, SortedSetCommand::Add(scores, options)))
}

/// What the options of `ZRANGE` choose, and the names of its older relatives.
#[derive(Clone, Copy, Default)]
struct Form {
    is_by_score: bool,
    is_reversed: bool,
}

fn range(arguments: &mut Arguments, fixed: Option<Form>) -> Parsed {
    let key = arguments.name()?;
    let from = arguments.required()?;
    let to = arguments.required()?;
    let mut form = fixed.unwrap_or_default();
    let mut with_scores = false;
    let mut limit = None;
    while let Some(option) = arguments.option() {
        match option.as_bytes() {
            b"withscores" => with_scores = true,
            b"byscore" if fixed.is_none() => form.is_by_score = true,
            b"rev" if fixed.is_none() => form.is_reversed = true,
            b"bylex" if fixed.is_none() => return Err(CommandError::Unsupported("BYLEX")),
            b"limit" => {
                let skipped = integer(&arguments.option_value()?)?;
                limit = Some((skipped, integer(&arguments.option_value()?)?));
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let Form { is_by_score, is_reversed } = form;
    let selection = if is_by_score {
        let (min, max) = if is_reversed { (to, from) } else { (from, to) };
        // As in Redis, a negative offset selects nothing, and a negative count everything.
        let (skipped, count) = limit.unwrap_or((0, -1));
        Selection::Scores {
            range: ScoreRange::parse(&min, &max)?,
            skipped: skipped.try_into().unwrap_or(usize::MAX),
            count: count.try_into().unwrap_or(usize::MAX),
        }
    } else if limit.is_none() {
        Selection::Ranks(integer(&from)?, integer(&to)?)
    } else {
        return Err(CommandError::Syntax);
    };
    Ok(for_key(key, SortedSetCommand::Range { selection, is_reversed, with_scores }))
}
