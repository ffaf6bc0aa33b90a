//! The recorded figures, and the comparison with them.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};
use bench::bars::{self, Bar};
use bench::{Output, Progress, Results};
use serde_json::{Value, json};

use crate::{callgrind, memory};

/// A figure may be this many percent higher than recorded.
const TOLERANCE_PERCENT: u64 = 5;

/// The first figure of each pair may be a tenth higher than the second, whatever is recorded.
const PAIRS: [(&str, &str); 2] = [
    ("request: read of a tenant", "request: read"),
    ("request: logout among 5,000", "request: logout"),
];

/// The exit status if the figures cannot be compared. `cargo x ci` shows it as skipped.
const SKIPPED: u8 = 77;

const COMMENT: &str =
    "# Instructions, other counts, and bytes per session. Written by `cargo x bench record`.";

/// Figures, and the compiler that they belong to.
#[derive(Debug, PartialEq, Eq)]
struct Record {
    compiler: String,
    /// Name and value of each.
    figures: Vec<(String, u64)>,
}

/// Compares with the recorded figures. Fails if one has grown.
pub(crate) fn gate() -> Result<ExitCode> {
    let path = path()?;
    let text = std::fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let recorded =
        Record::parse(&text).with_context(|| format!("{} is damaged", path.display()))?;
    let now = Record::measure()?;
    let (table, grown) = recorded.compare(&now);
    println!("{table}");
    now.check_pairs()?;
    if recorded.compiler != now.compiler {
        println!(
            "skipped gate: recorded with {}, and this is {}.",
            recorded.compiler, now.compiler
        );
        return Ok(ExitCode::from(SKIPPED));
    }
    if grown > 0 {
        println!(
            "{grown} figures are over {TOLERANCE_PERCENT} % higher than recorded. If that is worth \
             it, run `cargo x bench record`."
        );
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Replaces the recorded figures.
pub(crate) fn write() -> Result<ExitCode> {
    let path = path()?;
    let now = Record::measure()?;
    std::fs::write(&path, now.to_text())
        .with_context(|| format!("cannot write {}", path.display()))?;
    println!("{}", now.to_text());
    now.check_pairs()?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the current figures as a table, JSON and a chart.
pub(crate) fn report(output: &Output) -> Result<()> {
    let Record { compiler, figures } = Record::measure()?;
    let mut markdown = "| | instructions, count or bytes |\n|---|---|\n".to_owned();
    for (name, value) in &figures {
        writeln!(markdown, "| {name} | {value} |")?;
    }
    let panel = |prefix: &str| {
        let bar = |(name, value): &(String, u64)| {
            Some(Bar::new(name.strip_prefix(prefix)?, *value as f64))
        };
        figures.iter().filter_map(bar).collect()
    };
    let svg = bars::svg(&[
        ("instructions of a request, on three nodes", panel("request: ")),
        ("allocations of a request, on three nodes", panel("allocations: ")),
        ("datagrams of 100 requests", panel("datagrams of 100: ")),
        ("wake-ups of tasks in 100 requests", panel("wake-ups of 100: ")),
        ("instructions, typical session", panel("typical: ")),
        ("instructions, large session", panel("large: ")),
    ])?;
    let json = json!({ "compiler": compiler, "figures": Value::from_iter(figures) });
    output.write("micro", &Results { markdown, json, svg })
}

/// The record is next to this package's manifest.
fn path() -> Result<PathBuf> {
    let folder = std::env::var_os("CARGO_MANIFEST_DIR")
        .context("CARGO_MANIFEST_DIR is not set: start this program with `cargo x bench`")?;
    Ok(Path::new(&folder).join("record.txt"))
}

impl Record {
    fn measure() -> Result<Self> {
        let progress = Progress::new(2);
        progress.step("calls and requests");
        let mut figures = callgrind::count()?;
        progress.step("memory");
        let memory = memory::measure(memory::SESSIONS).into_iter();
        figures.extend(memory.map(|m| (format!("memory: {}", m.kind), m.bytes as u64)));
        progress.finish();
        Ok(Self { compiler: compiler()?, figures })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));
        let compiler = lines.next()?.to_owned();
        let figure = |line: &str| {
            let (count, name) = line.trim_start().split_once("  ")?;
            Some((name.to_owned(), count.parse().ok()?))
        };
        Some(Self { compiler, figures: lines.map(figure).collect::<Option<_>>()? })
    }

    fn figure(&self, name: &str) -> Option<u64> {
        self.figures.iter().find(|(known, _)| known == name).map(|(_, count)| *count)
    }

    fn check_pairs(&self) -> Result<()> {
        for (name, plain) in PAIRS {
            let figures = self.figure(name).zip(self.figure(plain));
            let (count, base) = figures.with_context(|| format!("`{name}` was not measured"))?;
            ensure!(count * 10 <= base * 11, "`{name}` is over a tenth higher than `{plain}`");
        }
        Ok(())
    }

    fn to_text(&self) -> String {
        let mut text = format!("{COMMENT}\n{}\n", self.compiler);
        for (name, count) in &self.figures {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{count:>8}  {name}");
        }
        text
    }

    /// A table of both, and the number of figures that are too high or not recorded.
    fn compare(&self, now: &Self) -> (String, usize) {
        let mut table = format!("{:>9} {:>8}\n", "recorded", "now");
        let mut grown = 0;
        for (name, count) in &now.figures {
            let before = self.figure(name);
            let has_grown =
                before.is_none_or(|before| count * 100 > before * (100 + TOLERANCE_PERCENT));
            grown += usize::from(has_grown);
            let before = before.unwrap_or_default();
            let mark = if has_grown { "  GROWN" } else { "" };
            let _ = writeln!(table, "{before:>9} {count:>8}  {name}{mark}");
        }
        (table, grown)
    }
}

/// Version and target of the compiler.
fn compiler() -> Result<String> {
    let output = Command::new("rustc").arg("-vV").output().context("cannot start rustc")?;
    ensure!(output.status.success(), "rustc failed: {}", output.status);
    let text = String::from_utf8(output.stdout).context("rustc's output is not UTF-8")?;
    let host = text.lines().find_map(|line| line.strip_prefix("host: "));
    let version = text.lines().next();
    version
        .zip(host)
        .map(|(version, host)| format!("{version}, {host}"))
        .context("cannot parse `rustc -vV`")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(figures: &[(&str, u64)]) -> Record {
        let figures = figures.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect();
        Record { compiler: "rustc 1, here".to_owned(), figures }
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let written = record(&[("typical: open", 900), ("large: open", 12_345_678_901)]);
        assert_eq!(Record::parse(&written.to_text()), Some(written));
        assert_eq!(Record::parse("rustc 1, here\nmany  large: open\n"), None);
        assert_eq!(Record::parse(""), None);
    }

    #[test]
    fn a_tenant_and_a_large_account_may_cost_a_tenth_more() {
        let is_accepted = |tenant, crowded| {
            let [(tenant_read, read), (crowded_logout, logout)] = PAIRS;
            let figures =
                [(tenant_read, tenant), (read, 100), (crowded_logout, crowded), (logout, 100)];
            record(&figures).check_pairs().is_ok()
        };
        assert!(is_accepted(110, 110) && !is_accepted(111, 100) && !is_accepted(100, 111));
        assert!(record(&[]).check_pairs().is_err());
    }

    #[test]
    fn figures_may_grow_by_five_percent() {
        let before = record(&[("a", 1_000), ("b", 1_000), ("c", 1_000)]);
        let (table, grown) = before.compare(&record(&[("a", 1_050), ("b", 1_051), ("c", 1)]));
        assert_eq!(grown, 1);
        assert!(table.contains("1051  b  GROWN\n") && table.contains("1050  a\n"), "{table}");
        assert_eq!(before.compare(&record(&[("new", 1)])).1, 1, "a new figure counts as grown");
    }
}
