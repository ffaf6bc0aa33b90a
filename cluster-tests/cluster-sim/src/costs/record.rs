//! The recorded figures, and the table that the manual shows of them.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result, ensure};

use super::figures::Figures;
use super::table::{COLUMNS, Cell, ROWS};

const RECORD: &str = "cluster-tests/cluster-sim/costs.txt";

const HEAD: &str = "\
# What each fault costs a visitor. Written by `cargo x cluster-sim costs --record`.
# % of users signed out, % of users with an error or a wait over 5 s, % of requests that fail,
# lost writes, undone logouts, s without a ready node
";

/// The only table of this page is generated.
const PAGE: &str = "docs/reference/fault-costs.md";

/// The table highlights each figure that it prints as 10 or more.
const BOLD_FROM: f64 = 9.5;

/// The figures by the name of their cell.
#[derive(Default)]
pub(super) struct Record(pub(super) BTreeMap<String, Figures>);

impl Record {
    pub(super) fn read() -> Result<Self> {
        let mut record = Self::default();
        for line in read(RECORD)?.lines().filter(|line| !line.starts_with('#')) {
            let (name, figures) = line.split_once(' ').unwrap_or((line, ""));
            let figures = figures.parse().with_context(|| format!("{RECORD}: {line}"))?;
            record.0.insert(name.to_owned(), figures);
        }
        Ok(record)
    }

    pub(super) fn write(&self) -> Result<()> {
        let mut text = HEAD.to_owned();
        for name in Cell::all().into_iter().map(Cell::name) {
            if let Some(figures) = self.0.get(&name) {
                text += &format!("{name:<30}{figures}\n");
            }
        }
        fs::write(RECORD, text)?;
        // The page shows the figures as the record has rounded them.
        Ok(fs::write(PAGE, Self::read()?.page()?)?)
    }

    pub(super) fn check_page(&self) -> Result<()> {
        ensure!(read(PAGE)? == self.page()?, "{PAGE} differs from {RECORD}; run with --record");
        Ok(())
    }

    /// In Markdown. A cell shows only the figures that are not 0.
    pub(super) fn table(&self) -> String {
        let titles = COLUMNS.map(|column| column.title).join(" | ");
        let mut table = format!("| | {titles} |\n|---{}|\n", "|---".repeat(COLUMNS.len()));
        let mut group = "";
        for row in &ROWS {
            let mut cells = Vec::new();
            for column in &COLUMNS {
                cells.push(self.0.get(&Cell { row, column }.name()).map(|it| describe(*it)));
            }
            if cells.iter().all(Option::is_none) {
                continue;
            }
            if row.group != group {
                group = row.group;
                table += &format!("| **{group}** {}|\n", "| ".repeat(COLUMNS.len()));
            }
            let cells = Vec::from_iter(cells.into_iter().map(Option::unwrap_or_default));
            table += &format!("| {} | {} |\n", row.title, cells.join(" | "));
        }
        table
    }

    fn page(&self) -> Result<String> {
        let page = read(PAGE)?;
        let start = page.find("\n|").with_context(|| format!("{PAGE} has no table"))? + 1;
        let length = page[start..].find("\n\n").with_context(|| format!("{PAGE} ends too soon"))?;
        Ok([&page[..start], &self.table(), &page[start + length + 1..]].concat())
    }
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(path)
        .with_context(|| format!("cannot read {path}; use `cargo x cluster-sim`"))
}

/// Leaves the failed requests out: each of them has disrupted a user.
fn describe(Figures([signed_out, disrupted, _, writes, logouts, outage]): Figures) -> String {
    let mut lines = Vec::new();
    for (figure, text) in [
        (signed_out, format!("{} signed out", percent(signed_out))),
        (disrupted, format!("{} disrupted", percent(disrupted))),
        (writes, format!("{} lost", count(writes, "write"))),
        (logouts, format!("{} undone", count(logouts, "logout"))),
        (outage, format!("{outage:.0} s down")),
    ] {
        if figure >= BOLD_FROM {
            lines.push(format!("**{text}**"));
        } else if figure > 0.0 {
            lines.push(text);
        }
    }
    if lines.is_empty() { "nothing".to_owned() } else { lines.join("<br>") }
}

fn percent(figure: f64) -> String {
    if figure < 0.95 { format!("{:.1} %", figure.max(0.1)) } else { format!("{figure:.0} %") }
}

/// A mean is rounded up, so that a rare loss shows.
fn count(figure: f64, noun: &str) -> String {
    format!("{} {noun}{}", figure.ceil(), if figure > 1.0 { "s" } else { "" })
}
