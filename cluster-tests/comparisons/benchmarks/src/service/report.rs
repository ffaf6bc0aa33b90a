//! The results as tables, as JSON, and in the documentation.

use std::fmt::Write as _;

use anyhow::Result;
use bench::Results;
use bench::bars;
use clap::ValueEnum as _;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::loads::{self, LoadName};
use super::{Contender, Propagation, Round, Settings};
use crate::load::{CONVERGENCE_TIMEOUT, CheckCounts, Measurement};
use crate::servers::{Kind, NODES};

/// The results of a service: geometric means per processor second, medians, and error totals. A
/// figure is `None` if its load has not run.
#[derive(Debug, Serialize)]
struct Row {
    title: String,
    kind: Kind,
    requests_per_second: Option<f64>,
    requests_per_cpu_second: Option<f64>,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    logins_per_second: Option<f64>,
    logins_per_cpu_second: Option<f64>,
    replacing_logins_per_second: Option<f64>,
    replacing_logins_per_cpu_second: Option<f64>,
    /// Memory of all copies together.
    bytes_per_session: Option<f64>,
    bytes_per_copy: Option<f64>,
    /// Time from a write's response until another node serves it: p50, p99, p99.9.
    #[serde(serialize_with = "null_if_empty")]
    propagation_ms: [Option<f64>; 3],
    /// Network traffic for each copy on another node: without other load, and under load.
    #[serde(serialize_with = "null_if_empty")]
    bytes_per_write: [Option<f64>; 2],
    checked: CheckCounts,
    checked_parallel: CheckCounts,
}

impl Row {
    fn new(contender: &Contender) -> Self {
        let Contender { title, kind, bytes_per_session, .. } = contender;
        let mut checked = CheckCounts::default();
        let mut checked_parallel = CheckCounts::default();
        // The load `Attributes` has a table of its own.
        for load in LoadName::value_variants().iter().filter(|it| **it != LoadName::Attributes) {
            let is_parallel = *load == LoadName::Parallel;
            let sum = if is_parallel { &mut checked_parallel } else { &mut checked };
            contender.measurements(*load).for_each(|measured| sum.add(measured.checked));
        }
        let copies = kind.copies_per_session() as f64;
        let alone = |value: fn(&Propagation) -> Option<f64>| {
            contender.median(|round| round.propagation.as_ref().and_then(value))
        };
        let propagation_ms = [
            alone(|it| Some(it.p50_ms)),
            alone(|it| Some(it.p99_ms)),
            alone(|it| Some(it.p999_ms)),
        ];
        let traffic = [alone(|it| it.bytes_per_write), contender.median(|it| it.bytes_per_write)];
        let mixed = |figure| contender.median_of(LoadName::HalfWrites, figure);
        let logins = |figure| contender.median_of(LoadName::Logins, figure);
        let replacing = |figure| contender.median_of(LoadName::ReplacingLogins, figure);
        Self {
            title: title.clone(),
            kind: *kind,
            requests_per_second: mixed(Measurement::per_second),
            requests_per_cpu_second: contender.rate(LoadName::HalfWrites),
            p50_ms: mixed(|it| it.p50_ms),
            p99_ms: mixed(|it| it.p99_ms),
            logins_per_second: logins(Measurement::per_second),
            logins_per_cpu_second: contender.rate(LoadName::Logins),
            replacing_logins_per_second: replacing(Measurement::per_second),
            replacing_logins_per_cpu_second: contender.rate(LoadName::ReplacingLogins),
            bytes_per_session: *bytes_per_session,
            bytes_per_copy: bytes_per_session.map(|bytes| bytes / copies),
            propagation_ms,
            bytes_per_write: traffic.map(|bytes| Some(bytes? / (copies - 1.0))),
            checked,
            checked_parallel,
        }
    }
}

/// A list without any figure is `null`.
fn null_if_empty<S: Serializer>(list: &[Option<f64>], serializer: S) -> Result<S::Ok, S::Error> {
    list.iter().any(Option::is_some).then_some(list).serialize(serializer)
}

pub(super) fn write(settings: &Settings, contenders: &[Contender]) -> Result<()> {
    let rows: Vec<Row> = contenders.iter().map(Row::new).collect();
    let json = json!({
        "clients": settings.clients,
        "login_clients": settings.login_clients,
        "seconds": settings.seconds,
        "sessions": settings.sessions,
        "results": rows,
        "ratios": loads::ratios_json(contenders),
        "rounds": contenders.iter().map(rounds_json).collect::<Vec<_>>(),
    });
    let markdown = markdown(settings, contenders, &rows);
    let results = Results { markdown, json, svg: svg(contenders)? };
    settings.output.write("service", &results)?;
    if let Some(latency) = loads::latency_markdown(contenders) {
        settings.output.write_part("service", "latency", &latency)?;
    }
    if let Some(attributes) = loads::attributes_markdown(contenders) {
        settings.output.write_part("service", "attributes", &attributes)?;
    }
    Ok(())
}

fn rounds_json(contender: &Contender) -> Value {
    let to_json = |round: &Round| {
        let load = |name| round.loads.get(&name);
        let others = json!({
            "few_writes": load(LoadName::FewWrites),
            "large": load(LoadName::Large),
            "pages": load(LoadName::Pages),
            "list_pages": load(LoadName::ListPages),
            "bean_pages": load(LoadName::BeanPages),
            "reads": load(LoadName::Reads),
            "distant": load(LoadName::Distant),
            "pausing": load(LoadName::Pausing),
            "no_pause": load(LoadName::NoPause),
        });
        json!({
            "mixed": load(LoadName::HalfWrites),
            "parallel": load(LoadName::Parallel),
            "attributes": load(LoadName::Attributes),
            "others": LoadName::FewWrites.suits(contender.kind).then_some(others),
            "logins": load(LoadName::Logins),
            "replacing_logins": load(LoadName::ReplacingLogins),
            "bytes_per_session": contender.bytes_per_session,
            "propagation": round.propagation,
            "bytes_per_write": round.bytes_per_write,
        })
    };
    let rounds: Vec<Value> = contender.rounds.iter().map(to_json).collect();
    json!({ "title": contender.title, "rounds": rounds })
}

/// The chart of the manual, where a longer bar is always better. The tables have the other loads.
fn svg(contenders: &[Contender]) -> Result<String> {
    let mut memory = Vec::new();
    for contender in contenders {
        if let Some(bytes) = contender.bytes_per_session {
            memory.extend(loads::bar(contender, 1e6 / bytes));
        }
    }
    let mut panels = vec![
        (
            "Requests per processor second, 10 % writes (one Redis = 1)",
            loads::ratio_bars(contenders, LoadName::FewWrites),
        ),
        (
            "Logins per processor second (one Redis = 1)",
            loads::ratio_bars(contenders, LoadName::Logins),
        ),
        ("Sessions per megabyte, with all their copies", memory),
    ];
    panels.retain(|(_, bars)| !bars.is_empty());
    bars::svg(&panels)
}

fn markdown(settings: &Settings, contenders: &[Contender], rows: &[Row]) -> String {
    let Settings { clients, login_clients, seconds, .. } = settings;
    let nodes = settings.routing().description();
    let rounds = match contenders.first().map_or(0, |it| it.rounds.len()) {
        most if most > settings.rounds => format!("{} to {most}", settings.rounds),
        all => all.to_string(),
    };
    let mut text = format!(
        "{clients} clients ({login_clients} for logins), {NODES} nodes ({nodes}), \
         {rounds} rounds of {seconds} s. In brackets: the ratio to one Redis in the \
         same rounds, and its 95 % interval.\n\n{}",
        loads::markdown(contenders)
    );
    let whole = |value: Option<f64>| value.map(|value| format!("{value:.0}"));
    let ms = |value: Option<f64>| value.map(|ms| format!("{ms:.1} ms"));
    let bytes = |value: Option<f64>| value.map(|bytes| format!("{bytes:.0} B"));
    let delay = |value: Option<f64>| {
        value.map(|ms| match ms < CONVERGENCE_TIMEOUT.as_secs_f64() * 1e3 {
            true => format!("{ms:.2} ms"),
            false => "timeout".to_owned(),
        })
    };
    text += &table(
        rows,
        &[
            ("requests/s, half writes", &|row| whole(row.requests_per_second)),
            ("p50", &|row| ms(row.p50_ms)),
            ("p99", &|row| ms(row.p99_ms)),
            ("logins/s", &|row| whole(row.logins_per_second)),
            ("those that replace a session", &|row| whole(row.replacing_logins_per_second)),
        ],
    );
    text += &table(
        rows,
        &[
            ("memory per copy of a session", &|row| bytes(row.bytes_per_copy)),
            ("of all copies", &|row| bytes(row.bytes_per_session)),
            ("a new value is on another node: p50", &|row| delay(row.propagation_ms[0])),
            ("p99", &|row| delay(row.propagation_ms[1])),
            ("p99.9", &|row| delay(row.propagation_ms[2])),
            ("traffic per write and copy", &|row| bytes(row.bytes_per_write[0])),
            ("the same under load", &|row| bytes(row.bytes_per_write[1])),
        ],
    );
    text += "\nWhat went wrong in the same runs, first with one request at a time in each session, \
             then with two that add to one counter:\n\n\
             | | writes | refused | stale reads | lost writes | writes | refused | stale reads | \
             lost writes |\n|---|---|---|---|---|---|---|---|---|\n";
    for row in rows.iter().filter(|row| row.kind != Kind::NoSessions) {
        let _ = write!(text, "| {} |", row.title);
        for CheckCounts { writes, refused, stale, lost } in [row.checked, row.checked_parallel] {
            let _ = write!(text, " {writes} | {refused} | {stale} | {lost} |");
        }
        text.push('\n');
    }
    text
}

/// A title, and the cell of a row.
type Column<'c> = (&'c str, &'c dyn Fn(&Row) -> Option<String>);

/// Leaves out empty columns and rows.
fn table(rows: &[Row], columns: &[Column<'_>]) -> String {
    let is_filled = |(_, cell): &&Column<'_>| rows.iter().any(|row| cell(row).is_some());
    let columns: Vec<&Column<'_>> = columns.iter().filter(is_filled).collect();
    if columns.is_empty() {
        return String::new();
    }
    let titles: Vec<&str> = columns.iter().map(|(title, _)| *title).collect();
    let mut text =
        format!("\n| | {} |\n|{}\n", titles.join(" | "), "---|".repeat(titles.len() + 1));
    for row in rows {
        let cells: Vec<String> =
            columns.iter().map(|(_, cell)| cell(row).unwrap_or_default()).collect();
        if cells.iter().any(|cell| !cell.is_empty()) {
            let _ = writeln!(text, "| {} | {} |", row.title, cells.join(" | "));
        }
    }
    text
}
