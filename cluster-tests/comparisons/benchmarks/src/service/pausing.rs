//! Visitors who pause for so long that each of their requests renews the idle timeout.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bench::Ratio;
use processes::wait::run_for;

use super::loads::LoadName;
use super::{Contender, Round};
use crate::crowd::Crowd;
use crate::load::Load;
use crate::servers::{Kind, Servers};

const VISITORS: u32 = 8_192;

const REQUESTS_PER_SECOND: u32 = 1_500;

/// The `session.idle_timeout` of our nodes. The default would need pauses of a minute.
pub(super) const IDLE_TIMEOUT: &str = "160s";

/// With that timeout, a request renews it after this pause.
const PAUSE: Duration = Duration::from_secs(8);

/// New visitors sign in, and send one request each. After a pause, they send another one.
pub(super) fn measure(servers: &Servers, load: Load, round: &mut Round) -> Result<()> {
    let began = Instant::now();
    let crowd = Crowd::sign_in(servers, load, VISITORS as usize)?;
    let signing_in = began.elapsed();
    let length = Duration::from_secs(VISITORS.into()) / REQUESTS_PER_SECOND;
    let load = Load { length, ..load };

    let first = servers.deltas_sent()?;
    round.loads.insert(LoadName::NoPause, crowd.visit_evenly(servers, load)?);
    let second = servers.deltas_sent()?;
    // Only our nodes renew at intervals.
    if first.is_some() {
        ensure!(signing_in < PAUSE, "the logins took {signing_in:.0?}: use an idle machine");
        // The visitors come in the order of their logins.
        run_for((PAUSE + signing_in.saturating_sub(length)).saturating_sub(began.elapsed()));
    }
    round.loads.insert(LoadName::Pausing, crowd.visit_evenly(servers, load)?);
    if let (Some(first), Some(second), Some(third)) = (first, second, servers.deltas_sent()?) {
        let [without, with] = [second - first, third - second];
        ensure!(
            with >= u64::from(VISITORS) && with > 5 * without,
            "the pause has caused too few renewals: {with} deltas with it, {without} without"
        );
    }
    Ok(())
}

/// A row for each size and service.
#[derive(Default)]
pub(super) struct PausingTable {
    rows: String,
}

impl PausingTable {
    pub(super) fn add(&mut self, nodes: usize, contenders: &[Contender]) {
        for contender in contenders {
            let Some(rate) = contender.rate(LoadName::Pausing) else {
                continue;
            };
            let _ = write!(self.rows, "| {nodes} | {} | {rate:.0} |", contender.title);
            self.add_ratio(contender, Some(contender), LoadName::NoPause);
            for kind in [Kind::RedisReplicas, Kind::Redis] {
                let base = contenders.iter().find(|it| it.kind == kind && kind != contender.kind);
                self.add_ratio(contender, base, LoadName::Pausing);
            }
            self.rows.push('\n');
        }
    }

    /// Adds a cell: the rate of `contender` with pauses, divided by that of `base` under `load`.
    fn add_ratio(&mut self, contender: &Contender, base: Option<&Contender>, load: LoadName) {
        if let Some(base) = base {
            let rounds = contender.measurements(LoadName::Pausing).zip(base.measurements(load));
            let rates = rounds.map(|(own, base)| (own.per_cpu_second(), base.per_cpu_second()));
            if let Some(ratio) = Ratio::of(rates) {
                let _ = write!(self.rows, " {ratio}");
            }
        }
        self.rows += " |";
    }

    pub(super) fn markdown(&self) -> String {
        format!(
            "{VISITORS} visitors send {REQUESTS_PER_SECOND} requests a second to random nodes, and \
             one request in ten writes. Each ratio has its 95 % interval.\n\n\
             | nodes | | requests per processor second | ÷ the same without pauses | \
             ÷ Redis, 2 replicas, sliding | ÷ one Redis |\n|---|---|---|---|---|---|\n{}",
            self.rows
        )
    }
}
