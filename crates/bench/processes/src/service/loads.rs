//! The loads that users run, and how the services compare under each.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::Result;
use bench::bars::Bar;
use serde::Serialize;

use super::{Contender, Round};
use crate::load::{self, Load, Measurement, Mix};
use crate::servers::Kind;

/// The time for a message and its answer between two machines of a data centre.
pub(super) const ROUND_TRIP: Duration = Duration::from_micros(500);

/// Few enough that requests wait for the network, and not for the processor.
const DISTANT_CLIENTS: usize = 8;

/// The loads beside the one with half writes and the logins.
#[derive(Debug, Serialize)]
pub(super) struct OtherLoads {
    few_writes: Measurement,
    large: Measurement,
    reads: Measurement,
    /// Only for services that talk to other machines.
    distant: Option<Measurement>,
}

impl OtherLoads {
    pub(super) fn measure(contender: &Contender, load: Load) -> Result<Self> {
        let run = |servers, load| load::use_sessions(servers, load, || Ok(()));
        let few_writes = Load { mix: Mix::FewWrites, ..load };
        let distant = Load { clients: DISTANT_CLIENTS, ..few_writes };
        Ok(Self {
            few_writes: run(&contender.servers, few_writes)?,
            large: run(&contender.servers, Load { mix: Mix::FewWritesLarge, ..load })?,
            reads: run(&contender.servers, Load { mix: Mix::OnlyReads, ..load })?,
            distant: contender.distant.as_ref().map(|it| run(it, distant)).transpose()?,
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Measurement> {
        [&self.few_writes, &self.large, &self.reads].into_iter().chain(&self.distant)
    }
}

/// A title, and the figure of a round. More is better.
type Figure = (&'static str, fn(&Round) -> Option<f64>);

const FIGURES: [Figure; 6] = [
    ("half writes", |round| Some(round.mixed.per_cpu_second())),
    ("one write in ten", |round| Some(round.others.as_ref()?.few_writes.per_cpu_second())),
    ("the same, 4 kB sessions", |round| Some(round.others.as_ref()?.large.per_cpu_second())),
    ("reads only", |round| Some(round.others.as_ref()?.reads.per_cpu_second())),
    ("logins", |round| Some(round.logins.per_cpu_second())),
    ("one write in ten, 0.5 ms apart", |round| {
        Some(round.others.as_ref()?.distant.as_ref()?.per_cpu_second())
    }),
];

/// A column for each load, with the requests per processor second and their ratio to one Redis.
pub(super) fn markdown(contenders: &[Contender]) -> String {
    let titles = FIGURES.map(|(title, _)| title).join(" | ");
    let line = "---|".repeat(FIGURES.len() + 2);
    let mut text = format!("| per processor second | {titles} | p50 there |\n|{line}\n");
    let redis = contenders.iter().find(|it| it.kind == Kind::Redis);
    for contender in contenders {
        let _ = write!(text, "| {} |", contender.title);
        for (_, figure) in FIGURES {
            let _ = match (contender.median(figure), redis.and_then(|it| it.median(figure))) {
                (Some(value), Some(base)) => write!(text, " {value:.0} ({:.2} ×) |", value / base),
                (Some(value), None) => write!(text, " {value:.0} |"),
                (None, _) => write!(text, " |"),
            };
        }
        let p50 = contender.median(|round| Some(round.others.as_ref()?.distant.as_ref()?.p50_ms));
        let _ = writeln!(text, " {} |", p50.map(|ms| format!("{ms:.2} ms")).unwrap_or_default());
    }
    text
}

/// A panel for each load, with the services that store sessions, the best one first.
pub(super) fn panels(contenders: &[Contender]) -> Vec<(String, Vec<Bar>)> {
    let panel = |(title, figure): Figure| {
        let bar = |it: &Contender| {
            Some(Bar { is_ours: it.kind.is_ours(), ..Bar::new(&it.title, it.median(figure)?) })
        };
        let with_sessions = contenders.iter().filter(|it| it.kind != Kind::NoSessions);
        let mut bars: Vec<Bar> = with_sessions.filter_map(bar).collect();
        bars.sort_by(|a, b| b.value.total_cmp(&a.value));
        (format!("{title}: per processor second"), bars)
    };
    FIGURES.map(panel).into()
}
