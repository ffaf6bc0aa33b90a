//! The loads that users run, and how the services compare under each.

use std::fmt::Write as _;

use bench::Ratio;
use bench::bars::Bar;
use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Contender, Round};
use crate::load::{CheckCounts, Measurement};
use crate::servers::Kind;

/// A part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum LoadName {
    /// Half of the requests write
    HalfWrites,
    /// One request in ten writes
    FewWrites,
    /// The same in sessions of 16 kB
    Large,
    /// Tomcat with sticky routing: a page reads ten strings of 5 kB, and one in ten replaces one
    Pages,
    /// The same with lists, which can change in place
    ListPages,
    /// The same with beans that hold a `List.of`, a `Timestamp` and a `byte[]`
    BeanPages,
    /// No request writes
    Reads,
    /// Logins without a cookie
    Logins,
    /// Logins that replace an anonymous session
    ReplacingLogins,
    /// One request in ten writes, and the machines are 0.5 ms apart
    Distant,
    /// Two clients use each session at once, and add to one counter; only checked
    Parallel,
    /// Two parallel requests set different attributes of a session; only checked
    Attributes,
    /// The time until a write is on another node
    Propagation,
    /// The memory of a session
    Memory,
    /// Many visitors pause, so that each request renews the idle timeout; one in ten writes
    Pausing,
    /// The same requests without the pause. They are a part of that load
    #[value(skip)]
    NoPause,
}

impl LoadName {
    /// Without sticky sessions, Tomcat refuses too many requests for most loads.
    pub(super) const fn suits(self, kind: Kind) -> bool {
        match self {
            Self::HalfWrites | Self::Logins | Self::Parallel => true,
            Self::FewWrites | Self::Pausing | Self::NoPause => {
                !kind.is_tomcat() || matches!(kind, Kind::TomcatDeltaSync | Kind::TomcatReplica)
            }
            Self::Pages | Self::ListPages | Self::BeanPages => {
                matches!(kind, Kind::TomcatDeltaSync | Kind::TomcatReplica)
            }
            Self::Large | Self::Reads | Self::ReplacingLogins => !kind.is_tomcat(),
            Self::Distant => matches!(
                kind,
                Kind::AllToAll
                    | Kind::PrimaryBackup
                    | Kind::Redis
                    | Kind::RedisReplicas
                    | Kind::Postgres
                    | Kind::PostgresSliding
            ),
            Self::Attributes | Self::Propagation => kind.copies_per_session() > 0,
            Self::Memory => kind.copies_per_session() > 0 && !kind.is_postgres(),
        }
    }
}

/// The loads that are compared by their requests per processor second, and their titles.
const COMPARED: [(LoadName, &str); 10] = [
    (LoadName::HalfWrites, "half writes"),
    (LoadName::FewWrites, "one write in ten"),
    (LoadName::Large, "one write in ten, 16 kB sessions"),
    (LoadName::Pages, "sticky pages, 50 kB of strings"),
    (LoadName::ListPages, "sticky pages, 50 kB of lists"),
    (LoadName::BeanPages, "sticky pages, 50 kB of beans"),
    (LoadName::Reads, "reads only"),
    (LoadName::Logins, "logins"),
    (LoadName::ReplacingLogins, "logins that replace a session"),
    (LoadName::Distant, "one write in ten, 0.5 ms apart"),
];

/// The requests per processor second of a service, divided by those of `base` in the same rounds.
pub(super) struct Comparison<'c> {
    load: LoadName,
    pub(super) contender: &'c Contender,
    pub(super) base: &'c Contender,
    pub(super) ratio: Ratio,
}

/// Compares every service with one Redis, and ours also with its baseline. Our reads are also
/// compared with the service without sessions, and our Tomcat with the `DeltaManager` that waits.
pub(super) fn compare(contenders: &[Contender], load: LoadName) -> Vec<Comparison<'_>> {
    let mut comparisons = Vec::new();
    if COMPARED.iter().all(|(compared, _)| *compared != load) {
        return comparisons;
    }
    let figure = |round: &Round| round.loads.get(&load).map(Measurement::per_cpu_second);
    for contender in contenders {
        let is_base = |base: &&Contender| {
            let is_upper_limit = base.kind == Kind::NoSessions && load == LoadName::Reads;
            (base.kind == Kind::Redis && contender.kind != Kind::Redis)
                || (base.is_baseline && !contender.is_baseline && base.kind == contender.kind)
                || (base.kind == Kind::TomcatDeltaSync && contender.kind == Kind::TomcatReplica)
                || (is_upper_limit && contender.kind.is_ours())
        };
        for base in contenders.iter().filter(is_base) {
            let rounds = contender.rounds.iter().zip(&base.rounds);
            let ratio = Ratio::of(rounds.filter_map(|(own, base)| figure(own).zip(figure(base))));
            comparisons.extend(ratio.map(|ratio| Comparison { load, contender, base, ratio }));
        }
    }
    comparisons
}

pub(super) fn ratios_json(contenders: &[Contender]) -> Vec<Value> {
    let to_json = |Comparison { load, contender, base, ratio }| {
        json!({
            "load": load,
            "title": contender.title,
            "base": base.title,
            "ratio": ratio.value,
            "interval": ratio.interval,
            "rounds": ratio.pairs,
        })
    };
    COMPARED.iter().flat_map(|(load, _)| compare(contenders, *load)).map(to_json).collect()
}

/// Those of [`COMPARED`] that have run.
fn measured(contenders: &[Contender]) -> Vec<(LoadName, &'static str)> {
    let has_run = |load| contenders.iter().any(|it| it.measurements(load).next().is_some());
    COMPARED.into_iter().filter(|(load, _)| has_run(*load)).collect()
}

/// A column for each load, with the requests per processor second and their ratio to one Redis.
/// The other ratios follow in a second table.
pub(super) fn markdown(contenders: &[Contender]) -> String {
    let loads = measured(contenders);
    if loads.is_empty() {
        return String::new();
    }
    let titles: Vec<&str> = loads.iter().map(|(_, title)| *title).collect();
    let line = "---|".repeat(titles.len() + 1);
    let mut text = format!("| per processor second | {} |\n|{line}\n", titles.join(" | "));
    let mut others = String::new();
    for contender in contenders {
        let _ = write!(text, "| {} |", contender.title);
        for (load, title) in &loads {
            if let Some(value) = contender.rate(*load) {
                let _ = write!(text, " {value:.0}");
            }
            let comparisons = compare(contenders, *load).into_iter();
            for Comparison { base, ratio, .. } in
                comparisons.filter(|it| it.contender.title == contender.title)
            {
                let _ = match base.kind == Kind::Redis {
                    true => write!(text, " ({ratio})"),
                    false => writeln!(
                        others,
                        "| {} | {} | {title} | {ratio} |",
                        contender.title, base.title
                    ),
                };
            }
            text += " |";
        }
        text.push('\n');
    }
    if !others.is_empty() {
        let _ = write!(text, "\n| | divided by | load | ratio |\n|---|---|---|---|\n{others}");
    }
    text
}

/// The time of a request when the servers are apart; `None` if that load has not run.
pub(super) fn latency_markdown(contenders: &[Contender]) -> Option<String> {
    let mut rows = String::new();
    for contender in contenders {
        if let Some(p50) = contender.median_of(LoadName::Distant, |it| it.p50_ms)
            && let Some(p99) = contender.median_of(LoadName::Distant, |it| it.p99_ms)
        {
            let _ = writeln!(rows, "| {} | {p50:.2} ms | {p99:.2} ms |", contender.title);
        }
    }
    if rows.is_empty() {
        return None;
    }
    Some(format!("| | median | 99th percentile |\n|---|---|---|\n{rows}"))
}

/// What became of parallel writes to different attributes; `None` if that load has not run.
pub(super) fn attributes_markdown(contenders: &[Contender]) -> Option<String> {
    let mut rows = String::new();
    for contender in contenders {
        let mut sum = CheckCounts::default();
        for measured in contender.measurements(LoadName::Attributes) {
            sum.add(measured.checked);
        }
        let CheckCounts { writes, refused, lost, .. } = sum;
        if writes + refused > 0 {
            let _ = writeln!(rows, "| {} | {lost} of {writes} | {refused} |", contender.title);
        }
    }
    if rows.is_empty() {
        return None;
    }
    Some(format!("| | lost writes | refused |\n|---|---|---|\n{rows}"))
}

/// The bars of a load: the ratio of each charted service to one Redis, as in the table. There are
/// none if Redis has not run that load.
pub(super) fn ratio_bars(contenders: &[Contender], load: LoadName) -> Vec<Bar> {
    let mut ratios = compare(contenders, load);
    ratios.retain(|comparison| comparison.base.kind == Kind::Redis);
    let mut bars = Vec::new();
    if ratios.is_empty() {
        return bars;
    }
    for contender in contenders {
        if contender.kind == Kind::Redis {
            bars.extend(bar(contender, 1.0));
        } else if let Some(own) = ratios.iter().find(|own| own.contender.title == contender.title) {
            bars.extend(bar(contender, own.ratio.value));
        }
    }
    bars
}

/// `None` for a service that the chart leaves out. Tomcat and PostgreSQL do not run every load, and
/// all panels have the same rows.
pub(super) fn bar(contender: &Contender, value: f64) -> Option<Bar> {
    let kind = contender.kind;
    if kind.is_tomcat() || kind.is_postgres() || kind == Kind::NoSessions {
        return None;
    }
    // The chart also stands where no text explains "sliding".
    let label = match contender.kind == Kind::RedisReplicas {
        true => "3 Redis, reads renew expiry",
        false => &contender.title,
    };
    Some(Bar { is_ours: contender.kind.is_ours(), ..Bar::new(label, value) })
}
