//! Stories with a known end. Their seeds vary the timing, and which nodes are affected.

mod clocks;
mod members;
mod memory;
mod slow_links;

use std::time::Duration;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::storm;

#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) run: fn(&Cluster) -> Result<()>,
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario { name: "storm", run: storm::run },
    Scenario { name: "calm", run: storm::calm },
    Scenario { name: "join-2-mbit", run: slow_links::join_at_2_mbit },
    Scenario { name: "join-10-mbit", run: slow_links::join_at_10_mbit },
    Scenario { name: "eviction", run: memory::idle_sessions_go_first },
    Scenario { name: "jump-alone", run: clocks::jump_alone },
    Scenario { name: "jump-survivor", run: clocks::jump_on_the_last_survivor },
    Scenario { name: "jump-cut-off", run: clocks::jump_while_cut_off },
    Scenario { name: "step-and-rollout", run: clocks::step_and_rollout },
    Scenario { name: "suspend", run: clocks::suspend },
    Scenario { name: "retired-seed", run: members::retired_seed },
    Scenario { name: "end-beyond-cut", run: members::end_beyond_a_cut },
    Scenario { name: "first-login", run: members::first_login },
    Scenario { name: "leader-drains", run: members::leader_drains },
];

pub(crate) fn named(name: &str) -> Scenario {
    *SCENARIOS.iter().find(|scenario| scenario.name == name).expect("the name is in the table")
}

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A random time. Short ones are more likely, because races need them.
pub(crate) fn up_to(longest: Duration) -> Duration {
    longest.mul_f64(fastrand::f64().powi(2))
}

pub(crate) fn one_of<T, const N: usize>(choices: [T; N]) -> T {
    fastrand::choice(choices).expect("there is a choice")
}

pub(crate) fn shuffled(nodes: impl IntoIterator<Item = usize>) -> Vec<usize> {
    let mut nodes = Vec::from_iter(nodes);
    fastrand::shuffle(&mut nodes);
    nodes
}
