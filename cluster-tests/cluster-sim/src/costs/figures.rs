//! The six figures of a run, and when they count as worse than their record.

use std::fmt;
use std::str::FromStr;

use anyhow::{Error, Result, anyhow};

use crate::crowd::Report;

/// A figure may exceed its record by this share, and by the slack of its kind.
const MARGIN: f64 = 0.2;

struct Kind {
    name: &'static str,
    /// Chance alone moves a small figure by this much.
    slack: f64,
    is_share: bool,
}

const KINDS: [Kind; 6] = [
    Kind { name: "% of the users are signed out", slack: 0.7, is_share: true },
    Kind { name: "% of the users are disrupted", slack: 2.0, is_share: true },
    Kind { name: "% of the requests fail", slack: 0.5, is_share: true },
    Kind { name: "writes are lost", slack: 5.0, is_share: false },
    Kind { name: "logouts are undone", slack: 2.0, is_share: false },
    Kind { name: "s without a ready node", slack: 2.0, is_share: false },
];

impl Kind {
    /// A share gets at most half of what it lacks to 100 %, or a large one could never be worse.
    fn margin(&self, record: f64) -> f64 {
        let margin = record * MARGIN + self.slack;
        if self.is_share { margin.min((100.0 - record) / 2.0) } else { margin }
    }
}

/// In the order of [`KINDS`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Figures(pub(super) [f64; 6]);

impl Figures {
    pub(super) fn of(report: &Report) -> Self {
        Self([
            100.0 * report.signed_out as f64 / report.users as f64,
            100.0 * report.disrupted as f64 / report.users as f64,
            100.0 * report.failed as f64 / report.requests as f64,
            report.lost_writes as f64,
            report.undone_logouts as f64,
            report.longest_outage.as_secs_f64(),
        ])
    }

    pub(super) fn mean(runs: &[Self]) -> Self {
        Self(std::array::from_fn(|index| {
            runs.iter().map(|run| run.0[index]).sum::<f64>() / runs.len() as f64
        }))
    }

    /// One line for each figure that exceeds its record by more than the margin.
    pub(super) fn worse_than(self, recorded: Self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((kind, figure), record) in KINDS.iter().zip(self.0).zip(recorded.0) {
            if figure > record + kind.margin(record) {
                lines.push(format!("{figure:.1} {}, instead of {record:.1}", kind.name));
            }
        }
        lines
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for figure in self.0 {
            write!(f, "{figure:9.2}")?;
        }
        Ok(())
    }
}

impl FromStr for Figures {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut figures = Vec::new();
        for word in text.split_whitespace() {
            match word.parse::<f64>() {
                Ok(figure) if figure.is_finite() => figures.push(figure),
                Ok(_) | Err(_) => return Err(anyhow!("{word:?} is no figure")),
            }
        }
        Ok(Self(figures.try_into().map_err(|_| anyhow!("{text:?} is not six figures"))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_figure_is_worse_only_beyond_its_margin() {
        let recorded = Figures([10.0; 6]);
        for (index, kind) in KINDS.iter().enumerate() {
            for (beyond, lines) in [(-0.01, 0), (0.01, 1)] {
                let mut figures = Figures::default();
                figures.0[index] = 12.0 + kind.slack + beyond;
                assert_eq!(figures.worse_than(recorded).len(), lines, "{}", kind.name);
            }
        }
    }

    #[test]
    fn a_large_share_may_take_only_half_of_the_way_to_all() {
        let recorded = Figures([90.0; 6]);
        assert!(Figures([94.9; 6]).worse_than(recorded).is_empty());
        let worse = Figures([95.1; 6]).worse_than(recorded);
        assert!(worse.len() == 3 && worse.iter().all(|line| line.contains('%')), "{worse:?}");
    }

    #[test]
    fn a_run_without_users_has_no_figures_that_could_pass() {
        assert!(Figures::of(&Report::default()).to_string().parse::<Figures>().is_err());
    }
}
