//! What a request costs in clusters of different sizes.

use std::fmt::Write as _;

use super::loads::{self, Comparison, LoadName};
use super::{Contender, Settings};
use crate::load::CheckCounts;
use crate::servers::Kind;

/// The services that run at every size.
pub(super) const KINDS: [Kind; 4] =
    [Kind::AllToAll, Kind::PrimaryBackup, Kind::Redis, Kind::Postgres];

/// The loads that run at every size, and their share of writes.
pub(super) const LOADS: [(LoadName, &str); 2] =
    [(LoadName::FewWrites, "10 %"), (LoadName::HalfWrites, "50 %")];

/// A row for each size and load, and a column for each service.
#[derive(Default)]
pub(super) struct SizesTable {
    titles: Vec<String>,
    rows: String,
    /// The ratios to `--baseline`.
    baseline_rows: String,
    checked: CheckCounts,
}

impl SizesTable {
    pub(super) fn add(&mut self, nodes: usize, contenders: &[Contender]) {
        let columns: Vec<_> = contenders.iter().filter(|it| KINDS.contains(&it.kind)).collect();
        self.titles = columns.iter().map(|column| column.title.clone()).collect();
        for (load, writes) in LOADS {
            let comparisons = loads::compare(contenders, load);
            let mut cells = String::new();
            for column in &columns {
                let Some(rate) = column.rate(load) else {
                    continue;
                };
                let _ = write!(cells, " {rate:.0}; {:.0} µs", 1e6 / rate);
                let title = &column.title;
                let own = comparisons.iter().filter(|it| it.contender.title == *title);
                for Comparison { base, ratio, .. } in own {
                    let _ = if base.is_baseline {
                        writeln!(self.baseline_rows, "| {nodes} | {writes} | {title} | {ratio} |")
                    } else {
                        write!(cells, " ({ratio})")
                    };
                }
                cells += " |";
                for measured in column.measurements(load) {
                    self.checked.add(measured.checked);
                }
            }
            if !cells.is_empty() {
                let _ = writeln!(self.rows, "| {nodes} | {writes} |{cells}");
            }
        }
    }

    pub(super) fn markdown(&self, settings: &Settings) -> String {
        let CheckCounts { refused, stale, lost, .. } = self.checked;
        let mut text = format!(
            "Clients send requests to the nodes ({routing}). Each cell shows the requests per \
             processor second, followed by the processor time that all servers together spend on \
             one request. The brackets give the ratio to one Redis, and its 95 % interval.\n\n\
             | nodes | writes | {titles} |\n|---|---|{line}\n{rows}",
            routing = settings.routing().description(),
            titles = self.titles.join(" | "),
            line = "---|".repeat(self.titles.len()),
            rows = self.rows,
        );
        if !self.baseline_rows.is_empty() {
            text += "\n| nodes | writes | | divided by its baseline |\n|---|---|---|---|\n";
            text += &self.baseline_rows;
        }
        let _ = writeln!(
            text,
            "\nRefused requests: {refused}. Stale reads: {stale}. Lost writes: {lost}."
        );
        text
    }
}
