//! Searches for an order of the calls of one key in which the model gives the same replies (Wing and
//! Gong 1993, with Lowe's cache).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use test_support::resp::{MAY_HAVE_RUN, NOT_RUN};

use super::families::Step;
use super::model::Model;

/// Nodes count whole milliseconds, and agree on the time only this well.
const CLOCK_ERROR: Duration = Duration::from_millis(3);

const READS: [&str; 8] =
    ["GET", "EXISTS", "TYPE", "PEXPIRETIME", "HGETALL", "SMEMBERS", "ZRANGE", "ZCARD"];

#[derive(Clone)]
pub(super) struct Call {
    pub(super) step: Step,
    pub(super) node: usize,
    /// Its place in its pipeline. The calls of a pipeline follow each other in a history.
    pub(super) position: usize,
    pub(super) sent: Duration,
    pub(super) answered: Duration,
    pub(super) reply: String,
}

/// True if an order exists in which each call follows the calls that were answered before it was
/// sent, and the earlier calls of its pipeline.
///
/// The reference lets a read see a write that is not yet confirmed, so two reads during one write may
/// disagree. Each such read must fit into an order of all other calls by itself. A read that follows
/// a turn of its own pipeline has no such excuse, because limiters rely on it.
///
/// A plain write that a read has seen may yet lose its record, and begin again. So beside plain writes,
/// a read must only fit after the confirmed calls and some of the others.
pub(super) fn exists(history: &[Call], has_plain_writes: bool) -> bool {
    let mut together = Vec::new();
    let mut apart = Vec::new();
    for (index, call) in history.iter().enumerate() {
        let follows_turn = !has_plain_writes && call.position > 0 && history[index - 1].writes();
        let meets_write = history.iter().any(|other| other.writes() && other.overlaps(call));
        if call.has_not_run() {
            continue;
        }
        if call.writes() || follows_turn || !meets_write {
            together.push(index);
        } else {
            apart.push(index);
        }
    }
    let has_order = |calls: &[usize], until: Option<usize>| {
        Search { history, until, tried: BTreeSet::new() }.finds_order(calls, &Model::default())
    };
    let fits = |&read: &usize| {
        let mut calls = [&together[..], &[read]].concat();
        if has_plain_writes {
            // A `SET XX` may have been visible before it has lost its key.
            let is_unconfirmed = |it: &&usize| history[read].sent <= history[**it].answered;
            calls.extend(apart.iter().filter(is_unconfirmed).filter(|it| **it != read));
        }
        has_order(&calls, has_plain_writes.then_some(read))
    };
    has_order(&together, None) && apart.iter().all(fits)
}

struct Search<'a> {
    history: &'a [Call],
    /// An order may end with this call. The replies that have arrived after it was sent do not count.
    until: Option<usize>,
    tried: BTreeSet<(Vec<usize>, Model)>,
}

impl Search<'_> {
    /// True if the calls `left` can run on `model` in some order.
    fn finds_order(&mut self, left: &[usize], model: &Model) -> bool {
        if left.is_empty() {
            return true;
        }
        if !self.tried.insert((left.to_vec(), model.clone())) {
            return false;
        }
        for &next in left {
            let mut after = model.clone();
            if self.must_wait(next, left)
                || !self.accepts(next, &after.run(&self.history[next].step))
            {
                continue;
            }
            let rest = Vec::from_iter(left.iter().copied().filter(|other| *other != next));
            if self.until == Some(next) || self.finds_order(&rest, &after) {
                return true;
            }
        }
        false
    }

    fn must_wait(&self, index: usize, left: &[usize]) -> bool {
        let call = &self.history[index];
        let pipeline = index - call.position..index;
        left.iter().any(|it| self.history[*it].answered < call.sent || pipeline.contains(it))
    }

    fn accepts(&self, index: usize, reply: &str) -> bool {
        let call = &self.history[index];
        let is_unconfirmed = self
            .until
            .is_some_and(|read| read != index && self.history[read].sent <= call.answered);
        // The reference lets two plain writes both report a field as new.
        let has_twin = || {
            let mut others = self.history.iter().filter(|other| !std::ptr::eq(*other, call));
            others.any(|other| other.overlaps(call) && !other.fields().is_disjoint(&call.fields()))
        };
        reply == call.reply
            || call.has_failed()
            || is_unconfirmed
            || (reply < call.reply.as_str() && has_twin())
    }
}

impl Call {
    /// The moment at which keys with the expiry `time_ms` disappear.
    pub(super) fn passing_of(time: Duration, time_ms: u128) -> Self {
        Self {
            step: Step::Single(format!("PASS {time_ms}")),
            node: 0,
            position: 0,
            sent: time - CLOCK_ERROR,
            answered: time + CLOCK_ERROR,
            reply: "0".to_owned(),
        }
    }

    /// After `TRYAGAIN`, a deletion has run, and its reply is unknown.
    pub(super) fn has_failed(&self) -> bool {
        self.has_not_run() || self.reply.contains("-TRYAGAIN") || self.reply.contains(MAY_HAVE_RUN)
    }

    fn has_not_run(&self) -> bool {
        self.reply.contains("-LOADING") || self.reply.contains(NOT_RUN)
    }

    /// False for a read, and for a single command whose reply says that it has changed nothing.
    fn writes(&self) -> bool {
        let Step::Single(command) = &self.step else { return true };
        match command.split(' ').next() {
            Some(name) if READS.contains(&name) => false,
            Some("GETSET" | "HSET" | "PASS") => true,
            Some("ZADD") if !command.contains("CH") => !self.reply.starts_with("-WRONGTYPE"),
            Some(_) | None => {
                !["0", "nil"].contains(&&*self.reply) && !self.reply.starts_with("-WRONGTYPE")
            }
        }
    }

    /// The fields that it writes, if it is a plain `HSET`.
    fn fields(&self) -> BTreeSet<&str> {
        let Step::Single(command) = &self.step else { return BTreeSet::new() };
        command.strip_prefix("HSET @ ").iter().flat_map(|it| it.split(' ').step_by(2)).collect()
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.sent <= other.answered && other.sent <= self.answered
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, node, sent, answered, reply, .. } = self;
        write!(f, "{sent:.4?} to {answered:.4?}, n{}: {} → {reply}", node + 1, step.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pipeline has the times at which it is sent and answered, its steps, and its replies.
    fn has_order(pipelines: &[(u64, u64, &str, &str)]) -> bool {
        let mut history = Vec::new();
        for &(sent, answered, steps, replies) in pipelines {
            let steps = Step::draw(steps, 0).into_iter().zip(replies.split("; "));
            for (position, (step, reply)) in steps.enumerate() {
                let [sent, answered] = [sent, answered].map(Duration::from_secs);
                history.push(Call { step, node: 0, position, sent, answered, reply: reply.into() });
            }
        }
        exists(&history, false)
    }

    #[test]
    fn reads_may_disagree_only_while_a_write_is_unconfirmed() {
        for (answered, expected) in [(9, true), (3, false)] {
            let write = (0, answered, "SET @ 1", "OK");
            assert_eq!(has_order(&[write, (1, 2, "GET @", "1"), (4, 5, "GET @", "nil")]), expected);
        }
    }

    #[test]
    fn a_transaction_is_one_step() {
        for (reply, expected) in [("1", true), ("2", true), ("nil", false)] {
            let save = (2, 9, "MULTI DEL @, SET @ 2", "[1 OK]");
            let history = [(0, 1, "SET @ 1", "OK"), save, (3, 4, "GET @", reply)];
            assert_eq!(has_order(&history), expected, "{reply}");
        }
    }

    #[test]
    fn only_plain_writes_of_the_same_field_may_both_find_it_new() {
        for (rival, expected) in [("HSET @ 1 2", true), ("HINCRBY @ 1 1", false)] {
            let history = [(0, 9, "HSET @ 1 2", "1"), (0, 9, rival, "1")];
            assert_eq!(has_order(&history), expected, "{rival}");
        }
    }

    #[test]
    fn two_limiters_cannot_both_be_first() {
        for (replies, expected) in [("1; 2", true), ("1; 1", false)] {
            let first = (0, 9, "ZADD @ 1 1; ZCARD @", "1; 1");
            assert_eq!(has_order(&[first, (0, 9, "ZADD @ 1 2; ZCARD @", replies)]), expected);
        }
    }
}
