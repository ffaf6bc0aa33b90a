//! What users lost during a fault: a table with a row for each kind and a column for each side.

use std::collections::BTreeMap;

/// Widths in characters.
const LABEL_WIDTH: usize = 62;
const COLUMN_WIDTH: usize = 16;

/// Where a session was used during the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    /// On the nodes that were cut off from the majority.
    Minority,
    Majority,
    Both,
    /// The session was not used.
    Neither,
}

impl Side {
    const ALL: [Self; 4] = [Self::Minority, Self::Majority, Self::Both, Self::Neither];

    const fn label(self) -> &'static str {
        match self {
            Self::Minority => "minority",
            Self::Majority => "majority",
            Self::Both => "both sides",
            Self::Neither => "untouched",
        }
    }
}

/// A kind of loss. None may occur.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LossKind {
    AcknowledgedIncrement,
    PartiallyAcknowledgedIncrement,
    RepeatedIncrement,
    CreatedSession,
    UsedSession,
    UntouchedSession,
    RevertedLogout,
    NewIdRefused,
    OldIdAccepted,
    UnreachableSession,
    SessionDenied,
    NoRetryAfter,
}

impl LossKind {
    const fn label(self) -> &'static str {
        match self {
            Self::AcknowledgedIncrement => "increments acknowledged by all copies asked, lost",
            Self::PartiallyAcknowledgedIncrement => "increments acknowledged by fewer copies, lost",
            Self::RepeatedIncrement => "increments counted more than once",
            Self::CreatedSession => "sessions created during the fault, lost",
            Self::UsedSession => "sessions used during the fault, lost",
            Self::UntouchedSession => "sessions not used during the fault, lost",
            Self::RevertedLogout => "logouts, old cookies accepted again",
            Self::NewIdRefused => "logins over a session, new id refused",
            Self::OldIdAccepted => "logins over a session, old id still accepted",
            Self::UnreachableSession => "sessions that a node cannot reach (503) at the end",
            Self::SessionDenied => "responses during the fault: 401 or cookies deleted",
            Self::NoRetryAfter => "responses during the fault: 503 without Retry-After",
        }
    }
}

/// How many items were lost, of how many.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Count {
    lost: u64,
    all: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Losses(BTreeMap<(LossKind, Side), Count>);

impl Losses {
    pub(super) fn add(&mut self, kind: LossKind, side: Side, lost: u64, all: u64) {
        let count = self.0.entry((kind, side)).or_default();
        count.lost += lost;
        count.all += all;
    }

    /// Combines two audits of the same sessions: the higher number of each kind.
    pub(super) fn worst(mut self, other: &Self) -> Self {
        for (key, count) in &other.0 {
            let own = self.0.entry(*key).or_default();
            *own = Count { lost: own.lost.max(count.lost), all: own.all.max(count.all) };
        }
        self
    }

    /// A line for each kind that has occurred.
    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        let lost = self.0.iter().filter(|(_, count)| count.lost > 0);
        lost.map(|((kind, side), Count { lost, all })| {
            format!("{}, {}: {lost} of {all}", kind.label(), side.label())
        })
    }

    /// The lines of the table. Empty rows and columns are left out.
    pub(super) fn table(&self) -> Vec<String> {
        let is_used = |side: &Side| self.0.keys().any(|(_, found)| found == side);
        let sides: Vec<Side> = Side::ALL.into_iter().filter(is_used).collect();
        let row = |label: &str, cell: &dyn Fn(&Side) -> String| {
            let cells = sides.iter().map(|side| format!("{:>COLUMN_WIDTH$}", cell(side)));
            format!("{label:<LABEL_WIDTH$}{}", cells.collect::<String>())
        };
        let mut kinds: Vec<LossKind> = self.0.keys().map(|(kind, _)| *kind).collect();
        kinds.dedup();
        let rows = kinds.into_iter().map(|kind| {
            row(kind.label(), &|side| match self.0.get(&(kind, *side)) {
                Some(Count { lost, all }) => format!("{lost} of {all}"),
                None => "-".to_owned(),
            })
        });
        std::iter::once(row("lost", &|side| side.label().to_owned())).chain(rows).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_a_column_for_each_used_side() {
        let mut losses = Losses::default();
        losses.add(LossKind::RevertedLogout, Side::Minority, 2, 20);
        losses.add(LossKind::RevertedLogout, Side::Minority, 1, 10);
        losses.add(LossKind::UntouchedSession, Side::Neither, 0, 500);
        let table = losses.table();
        let words: Vec<&str> = table[0].split_whitespace().collect();
        assert_eq!(words, ["lost", "minority", "untouched"]);
        assert!(table[1].ends_with("0 of 500"), "{}", table[1]);
        assert!(table[2].contains("3 of 30") && table[2].ends_with('-'), "{}", table[2]);
        assert_eq!(losses.problems().count(), 1);
    }

    #[test]
    fn the_worse_of_two_audits_counts() {
        let audit = |created, logouts| {
            let mut losses = Losses::default();
            losses.add(LossKind::CreatedSession, Side::Majority, created, 9);
            losses.add(LossKind::RevertedLogout, Side::Majority, logouts, 9);
            losses
        };
        assert_eq!(audit(1, 0).worst(&audit(0, 2)), audit(1, 2));
    }
}
