//! The results as tables, as JSON, and in the documentation.

use std::fmt::Write as _;

use anyhow::Result;
use bench::Results;
use bench::bars::{self, Bar};
use serde::Serialize;
use serde_json::json;

use super::loads::{self, OtherLoads};
use super::{Contender, Propagation, Round, Settings};
use crate::load::{CONVERGENCE_TIMEOUT, CheckCounts, Measurement};
use crate::servers::{Kind, NODES};

/// The results of a service: medians of all rounds, and error totals.
#[derive(Debug, Serialize)]
struct Row {
    title: String,
    kind: Kind,
    requests_per_second: f64,
    requests_per_cpu_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    logins_per_second: f64,
    logins_per_cpu_second: f64,
    /// Memory. This and the next two figures are `None` without sessions.
    bytes_per_copy: Option<f64>,
    /// Time from a write's response until another node serves it: p50, p99, p99.9.
    propagation_ms: Option<[f64; 3]>,
    /// Network traffic for each copy on another node: without other load, and under load.
    bytes_per_write: Option<[f64; 2]>,
    checked: CheckCounts,
    checked_parallel: CheckCounts,
}

impl Row {
    fn new(contender: &Contender) -> Self {
        let Contender { title, kind, rounds, .. } = contender;
        let median = |value: &dyn Fn(&Round) -> f64| {
            contender.median(|round| Some(value(round))).unwrap_or_default()
        };
        let sum = |load: fn(&Round) -> &Measurement| {
            let mut sum = CheckCounts::default();
            rounds.iter().for_each(|round| sum.add(load(round).checked));
            sum
        };
        let mut checked = sum(|round| &round.mixed);
        let others = rounds.iter().filter_map(|round| round.others.as_ref());
        others.flat_map(OtherLoads::all).for_each(|load| checked.add(load.checked));
        let copies = kind.copies_per_session();
        let memory = median(&|round| round.bytes_per_session) / copies as f64;
        let alone = |value: fn(&Propagation) -> f64| {
            median(&|round| round.propagation.as_ref().map(value).unwrap_or_default())
        };
        let propagation: [fn(&Propagation) -> f64; 3] =
            [|it| it.p50_ms, |it| it.p99_ms, |it| it.p999_ms];
        let traffic = [
            alone(|it| it.bytes_per_write.unwrap_or_default()),
            median(&|round| round.bytes_per_write.unwrap_or_default()),
        ];
        let others = copies.saturating_sub(1) as f64;
        Self {
            title: title.clone(),
            kind: *kind,
            requests_per_second: median(&|round| round.mixed.per_second()),
            requests_per_cpu_second: median(&|round| round.mixed.per_cpu_second()),
            p50_ms: median(&|round| round.mixed.p50_ms),
            p99_ms: median(&|round| round.mixed.p99_ms),
            logins_per_second: median(&|round| round.logins.per_second()),
            logins_per_cpu_second: median(&|round| round.logins.per_cpu_second()),
            bytes_per_copy: (copies > 0).then_some(memory),
            propagation_ms: (copies > 0).then(|| propagation.map(alone)),
            bytes_per_write: kind.is_ours().then(|| traffic.map(|bytes| bytes / others)),
            checked,
            checked_parallel: sum(|round| &round.parallel),
        }
    }
}

pub(super) fn write(settings: &Settings, contenders: &[Contender]) -> Result<()> {
    let rows: Vec<Row> = contenders.iter().map(Row::new).collect();
    let rounds = contenders.iter().map(|it| (&it.title, &it.rounds));
    let rounds: Vec<_> =
        rounds.map(|(title, rounds)| json!({ "title": title, "rounds": rounds })).collect();
    let json = json!({
        "clients": settings.clients,
        "login_clients": settings.login_clients,
        "seconds": settings.seconds,
        "results": rows,
        "rounds": rounds,
    });
    let markdown = markdown(settings, contenders, &rows);
    let results = Results { markdown, json, svg: svg(contenders, &rows)? };
    settings.output.write("service", &results)
}

fn svg(contenders: &[Contender], rows: &[Row]) -> Result<String> {
    let panel = |title: &str, value: fn(&Row) -> Option<f64>| {
        let bar = |row: &Row| {
            Some(Bar { is_ours: row.kind.is_ours(), ..Bar::new(&row.title, value(row)?) })
        };
        let with_sessions = rows.iter().filter(|row| row.kind != Kind::NoSessions);
        let mut bars: Vec<Bar> = with_sessions.filter_map(bar).collect();
        bars.sort_by(|a, b| a.value.total_cmp(&b.value));
        (format!("{title} (less is better)"), bars)
    };
    let mut panels = loads::panels(contenders);
    panels.push(panel("half writes: slowest 1 %, in ms", |row| Some(row.p99_ms)));
    panels.push(panel("bytes per copy of a session", |row| row.bytes_per_copy));
    let (titles, panels): (Vec<String>, Vec<Vec<Bar>>) = panels.into_iter().unzip();
    bars::svg(&titles.iter().map(String::as_str).zip(panels).collect::<Vec<_>>())
}

fn markdown(settings: &Settings, contenders: &[Contender], rows: &[Row]) -> String {
    let Settings { clients, login_clients, rounds, seconds, sticky, .. } = settings;
    let nodes = if *sticky { "each client on one of them" } else { "a random one each time" };
    let mut text = format!(
        "{clients} clients ({login_clients} for logins), {NODES} nodes ({nodes}), \
         medians of {rounds} rounds of {seconds} s.\n\n{}\n\
         | | requests/s, half writes | p50 | p99 | logins/s |\n|---|---|---|---|---|\n",
        loads::markdown(contenders)
    );
    for Row { title, requests_per_second, p50_ms, p99_ms, logins_per_second, .. } in rows {
        let _ = writeln!(
            text,
            "| {title} | {requests_per_second:.0} | {p50_ms:.1} ms | {p99_ms:.1} ms | \
             {logins_per_second:.0} |"
        );
    }
    let with_sessions = || rows.iter().filter(|row| row.kind != Kind::NoSessions);
    text += "\n| | memory per copy of a session | a new value is on another node: p50 | p99 | \
             p99.9 | traffic per write and copy | the same under load |\n\
             |---|---|---|---|---|---|---|\n";
    for row in with_sessions() {
        let _ = write!(text, "| {} | {:.0} B |", row.title, row.bytes_per_copy.unwrap_or_default());
        for ms in row.propagation_ms.iter().flatten() {
            if *ms < CONVERGENCE_TIMEOUT.as_secs_f64() * 1e3 {
                let _ = write!(text, " {ms:.2} ms |");
            } else {
                text += " timeout |";
            }
        }
        let traffic = row.bytes_per_write.map(|traffic| traffic.map(|it| format!("{it:.0} B")));
        let [alone, loaded] = traffic.unwrap_or_else(|| ["", ""].map(str::to_owned));
        let _ = writeln!(text, " {alone} | {loaded} |");
    }
    text += "\nWhat went wrong in the same runs, first with one request at a time in each session, \
             then with two:\n\n\
             | | writes | refused | stale reads | lost writes | writes | refused | stale reads | \
             lost writes |\n|---|---|---|---|---|---|---|---|---|\n";
    for row in with_sessions() {
        let _ = write!(text, "| {} |", row.title);
        for CheckCounts { writes, refused, stale, lost } in [row.checked, row.checked_parallel] {
            let _ = write!(text, " {writes} | {refused} | {stale} | {lost} |");
        }
        text.push('\n');
    }
    text
}
