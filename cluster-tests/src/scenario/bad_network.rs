//! Bad conditions on all links between the nodes, in both directions.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::{LoadTest, ScenarioReport, ScenarioRun};
use crate::proxy::{Conditions, DatagramCounts};
use crate::wait::run_for;

const NODES: usize = 5;

/// Lowest throughput in percent of the usual one. It may be low, but must not stop.
const THROUGHPUT_PERCENT_MIN: f64 = 1.0;

/// Conditions, and what they may cause.
pub(super) struct NetworkCondition {
    name: &'static str,
    conditions: Conditions,
    /// Whether members may be removed, and requests refused.
    may_disrupt: bool,
}

const fn condition(name: &'static str, conditions: Conditions) -> NetworkCondition {
    NetworkCondition { name, conditions, may_disrupt: false }
}

const fn loss(name: &'static str, loss_percent: f64, loss_burst: u32) -> NetworkCondition {
    condition(name, Conditions { loss_percent, loss_burst, ..Conditions::PERFECT })
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(super) const LOSS: [NetworkCondition; 5] = [
    loss("1 % loss", 1.0, 1),
    loss("5 % loss", 5.0, 1),
    loss("5 % loss in bursts of 8", 5.0, 8),
    loss("20 % loss", 20.0, 1),
    // Only one in three requests gets a response.
    NetworkCondition { may_disrupt: true, ..loss("40 % loss", 40.0, 1) },
];

pub(super) const DELAY: [NetworkCondition; 1] =
    [condition("200 ms delay", Conditions { delay: ms(200), ..Conditions::PERFECT })];

pub(super) const JITTER: [NetworkCondition; 1] = [condition(
    "20 to 120 ms delay",
    Conditions { delay: ms(20), jitter: ms(100), ..Conditions::PERFECT },
)];

pub(super) const SLOW_LINE: [NetworkCondition; 1] =
    [condition("1 Mbit/s", Conditions { bits_per_second: Some(1_000_000), ..Conditions::PERFECT })];

pub(super) const DUPLICATION: [NetworkCondition; 1] =
    [condition("30 % duplicated", Conditions { duplication_percent: 30.0, ..Conditions::PERFECT })];

pub(super) const REORDERING: [NetworkCondition; 1] = [condition(
    "30 % reordered",
    Conditions { reordering_percent: 30.0, reordering_delay: ms(20), ..Conditions::PERFECT },
)];

pub(super) fn run(run: &ScenarioRun<'_>, all: &[NetworkCondition]) -> Result<ScenarioReport> {
    run.behind_proxy(NODES, &[], |test| {
        let usual = measure_throughput(test, run.settings.fault / 4)?;
        for condition in all {
            condition.apply(test, run.settings.fault, usual).context(condition.name)?;
            test.wait_for_requests()?;
        }
        Ok(())
    })
}

/// Requests per second.
fn measure_throughput(test: &LoadTest<'_>, length: Duration) -> Result<f64> {
    let (before, started) = (test.requests(), Instant::now());
    run_for(length);
    let throughput = (test.requests() - before) as f64 / started.elapsed().as_secs_f64();
    ensure!(throughput > 0.0, "no request was answered");
    Ok(throughput)
}

impl NetworkCondition {
    fn apply(&self, test: &mut LoadTest<'_>, length: Duration, usual: f64) -> Result<()> {
        test.step(&format!("{} for {length:?}", self.name));
        let members = test.incarnations(0)?;
        if self.may_disrupt {
            test.begin_recurring_disruption(0..NODES);
        }
        let links = test.cluster.proxy()?.links();
        let before = test.cluster.proxy()?.counts(&links);
        test.cluster.proxy()?.set_conditions(&links, self.conditions);
        let throughput = measure_throughput(test, length)?;
        let after = test.cluster.proxy()?.counts(&links);
        test.cluster.proxy()?.heal();
        let since = Instant::now();
        let mut total = DatagramCounts::default();
        for ((link, before), after) in links.iter().zip(before).zip(after) {
            let counts = after.since(before);
            ensure!(counts.delivered > 0, "nothing was sent on the link {link:?}");
            total = total.plus(counts);
        }
        ensure!(total.prove(&self.conditions), "the fault did not occur: {total}");
        test.step(&format!("{total}; {throughput:.0} requests per second, usually {usual:.0}"));
        let is_enough = throughput * 100.0 >= usual * THROUGHPUT_PERCENT_MIN;
        ensure!(is_enough, "only {throughput:.1} requests per second");
        test.wait_for_full_copies(since)?;
        test.end_disruption();
        let after = test.incarnations(0)?;
        let is_allowed = self.may_disrupt || after == members;
        ensure!(is_allowed, "a member was removed: {members:?} became {after:?}");
        Ok(())
    }
}
