//! Compares the history of one key with what the reference of the port promises.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use test_support::resp::Reply;

use super::burst::{Call, History};
use super::excuses::Excuses;
use super::workloads::{Effect, Workload};

/// A violation lists the whole history.
pub(super) fn check(history: &History, excuses: Excuses) -> Result<()> {
    let History { workload, creations, .. } = history;
    let mut calls = history.calls.lock();
    calls.retain(|call| !excuses.was_never_sent(call));
    let lines = Vec::from_iter(creations.iter().chain(&*calls).map(Call::to_string)).join("\n");
    tracing::debug!(target: "request", "\n{lines}");
    let checker = Checker { workload, creations, calls: &calls, excuses };
    if let Err(violation) = checker.check_all() {
        bail!("{violation:#}\n{excuses:?}\n{lines}");
    }
    Ok(())
}

pub(super) fn has_acknowledged_write(history: &History) -> bool {
    history.calls.lock().iter().any(|call| call.effect != Effect::Read && call.is_acknowledged())
}

struct Checker<'a> {
    workload: &'a Workload,
    creations: &'a [Call],
    calls: &'a [Call],
    excuses: Excuses,
}

impl Checker<'_> {
    fn check_all(&self) -> Result<()> {
        for call in self.creations.iter().chain(self.calls) {
            ensure!(
                call.is_acknowledged() || self.excuses.may_fail(call),
                "a command has failed: {call}"
            );
        }
        for call in self.calls.iter().filter(|call| call.is_acknowledged()) {
            self.check_reply(call).with_context(|| call.to_string())?;
        }
        let last_reads = self.calls.iter().filter(|call| call.is_final).map(Call::reply);
        ensure!(BTreeSet::from_iter(last_reads).len() <= 1, "the nodes disagree");
        self.check_sums()
    }

    fn check_reply(&self, call: &Call) -> Result<()> {
        let is_counter = matches!(self.workload.commands[0].0, Effect::Add | Effect::Rewrite);
        match call.effect {
            Effect::Read if is_counter => self.check_count(call),
            Effect::Read => self.check_items(call),
            Effect::Add | Effect::Rewrite => self.check_count(call),
            Effect::Insert | Effect::Take | Effect::Logout => self.check_competitor(call),
            Effect::Store | Effect::Replace | Effect::Reset | Effect::Unrelated => Ok(()),
        }
    }

    /// Checks the reply of a read, or of a command that counts and so must include itself.
    fn check_count(&self, read: &Call) -> Result<()> {
        let reset = self.calls.iter().find(|it| it.effect == Effect::Reset && it.may_precede(read));
        let mut least = 0;
        let mut most = 0;
        for call in self.calls.iter().filter(|call| call.counts() && call.may_precede(read)) {
            let is_kept = reset.is_none_or(|reset| self.sees(call, reset));
            let is_gone =
                reset.is_some_and(|reset| self.sees(reset, call) && self.sees(read, reset));
            least += usize::from(is_kept && self.sees(read, call));
            most += usize::from(!is_gone);
        }
        let may_overwrite = self.calls.iter().any(|call| {
            call.effect == Effect::Rewrite
                && call.may_precede(read)
                && self.excuses.may_lack_turn(call)
        });
        if may_overwrite && least > 0 {
            least = self.lowest_last_sum(read)?;
        }
        least += usize::from(read.counts());
        let count = read.count()?;
        ensure!((least..=most).contains(&count), "the count must be {least} to {most}");
        Ok(())
    }

    /// With two turns at once, a script may overwrite a higher sum. A read still finds the sum of a
    /// script that no later one has replaced.
    fn lowest_last_sum(&self, read: &Call) -> Result<usize> {
        let mut lowest = usize::MAX;
        for script in self.calls.iter().filter(|call| call.counts() && call.may_precede(read)) {
            let is_replaced = self.calls.iter().any(|later| {
                let is_later = script.precedes(later) || self.excuses.end_of(script) < later.sent;
                later.counts() && is_later && self.sees(read, later)
            });
            if !is_replaced {
                lowest = lowest.min(if script.is_acknowledged() { script.count()? } else { 1 });
            }
        }
        Ok(lowest)
    }

    fn check_items(&self, read: &Call) -> Result<()> {
        let calls = self.calls;
        let first_items = self.workload.first_items;
        let found = read.numbers()?;
        let mut stored = BTreeSet::new();
        if self.sees_creation(read) {
            stored.extend(0..first_items);
        }
        stored
            .extend(calls.iter().filter(|it| it.stores() && self.sees(read, it)).map(|it| it.item));
        for item in stored {
            let may_be_gone = calls.iter().any(|call| {
                let is_replacement = call.effect == Effect::Replace && !found.is_empty();
                call.may_precede(read) && (call.removes(item) || is_replacement)
            });
            ensure!(found.contains(&item) || may_be_gone, "the write of {item} is lost");
        }
        for item in found {
            let write =
                calls.iter().find(|it| it.stores() && it.item == item && it.may_precede(read));
            ensure!(item < first_items || write.is_some(), "no command has written {item}");
            for call in calls.iter().filter(|call| self.sees(read, call)) {
                let replaces =
                    call.effect == Effect::Replace && write.is_none_or(|it| it.precedes(call));
                ensure!(!call.removes(item) && !replaces, "this is undone: {call}");
            }
        }
        Ok(())
    }

    /// A loser needs a rival that may have won, and a second winner needs an excuse.
    fn check_competitor(&self, call: &Call) -> Result<()> {
        let mut rivals = self.calls.iter().filter(|rival| {
            let is_same_goal = rival.effect == call.effect && rival.item == call.item;
            is_same_goal && !rival.has_lost() && !std::ptr::eq(*rival, call)
        });
        if call.has_lost() {
            let may_lack_item = call.effect != Effect::Insert && !self.sees_creation(call);
            ensure!(may_lack_item || rivals.any(|it| it.may_precede(call)), "no rival has won");
            return Ok(());
        }
        for rival in rivals.filter(|rival| rival.is_acknowledged()) {
            let lacks_turn = self.excuses.may_lack_turn(call) || self.excuses.may_lack_turn(rival);
            ensure!(lacks_turn && !self.sees(call, rival), "this has won too: {rival}");
        }
        Ok(())
    }

    /// Commands that count in turn get different sums. Only a command that fails leaves a gap.
    fn check_sums(&self) -> Result<()> {
        let mut sums = Vec::new();
        let mut failures = 0;
        for call in self.calls.iter().filter(|call| call.effect != Effect::Read) {
            // A sum may include an addition that is then lost with its node.
            let may_vanish = call.effect == Effect::Add && call.answer.is_none();
            if call.effect == Effect::Reset || may_vanish || self.excuses.may_lack_turn(call) {
                return Ok(());
            }
            if !call.is_acknowledged() {
                failures += 1;
            } else if call.counts() {
                sums.push(call.count()?);
            }
        }
        sums.sort_unstable();
        let gaps = (1..=sums.len()).filter(|sum| !sums.contains(sum)).count();
        ensure!(sums.is_sorted_by(|a, b| a < b) && gaps <= failures, "the sums are {sums:?}");
        Ok(())
    }

    /// True if `read` must find the effect of `write`. A command that has lost has only read, and the
    /// write of the winner may still be on its way.
    fn sees(&self, read: &Call, write: &Call) -> bool {
        write.precedes(read) && !write.has_lost() && !self.excuses.may_miss(read, write)
    }

    fn sees_creation(&self, read: &Call) -> bool {
        !self.creations.iter().any(|creation| self.excuses.may_miss_creation(read, creation))
    }
}

impl Call {
    /// True if this call has certainly taken effect before the other one.
    fn precedes(&self, other: &Self) -> bool {
        let Some((answered, _)) = self.answer else { return false };
        let is_pipeline = self.node == other.node && self.connection == other.connection;
        self.is_acknowledged() && self.sent < other.sent && (answered <= other.sent || is_pipeline)
    }

    fn has_lost(&self) -> bool {
        matches!(self.effect, Effect::Insert | Effect::Take | Effect::Logout | Effect::Reset)
            && matches!(self.reply(), Some(Reply::Null | Reply::Integer(0)))
    }

    /// After `LOADING`, a command has not run and never will.
    fn may_precede(&self, other: &Self) -> bool {
        let is_refused = match &self.answer {
            Some((_, Reply::Array(replies))) => replies.iter().all(Reply::has_not_run),
            Some((_, reply)) => reply.has_not_run(),
            None => false,
        };
        !is_refused && !other.precedes(self)
    }

    const fn counts(&self) -> bool {
        matches!(self.effect, Effect::Add | Effect::Rewrite)
    }

    const fn stores(&self) -> bool {
        matches!(self.effect, Effect::Store | Effect::Replace | Effect::Insert)
    }

    fn removes(&self, item: usize) -> bool {
        self.effect == Effect::Logout || (self.effect == Effect::Take && self.item == item)
    }

    fn count(&self) -> Result<usize> {
        Ok(self.numbers()?.pop().unwrap_or(0))
    }

    fn numbers(&self) -> Result<Vec<usize>> {
        let parts = match self.reply() {
            None | Some(Reply::Null) => &[],
            Some(Reply::Array(parts)) => parts.as_slice(),
            Some(single) => std::slice::from_ref(single),
        };
        parts.iter().map(|part| Ok(part.to_string().parse()?)).collect()
    }
}

#[cfg(test)]
mod tests;
