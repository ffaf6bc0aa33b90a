//! The rows and the columns of the table: the stories, and the sites on which each one runs.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::figures::Figures;
use crate::choices::SECOND;
use crate::cluster::{Cluster, Mode, Site};
use crate::crowd::{Report, Routing, Traffic};
use crate::stories::{self, LONG, TRAFFIC};

/// An ALB takes a withdrawn node out, takes it back, and takes it out again within this time.
const ALB_CYCLE: Duration = Duration::from_secs(7 * 60);

pub(super) struct Column {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) site: Site,
    pub(super) mode: Mode,
}

#[rustfmt::skip]
pub(super) const COLUMNS: [Column; 3] = [
    Column { name: "all-to-all", title: "library, `all-to-all`", site: Site::Library, mode: Mode::AllToAll },
    Column { name: "primary-backup", title: "library, `primary-backup`", site: Site::Library, mode: Mode::PrimaryBackup },
    Column { name: "port", title: "Redis port", site: Site::Port, mode: Mode::AllToAll },
];

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) group: &'static str,
    pub(super) title: &'static str,
    pub(super) tell: fn(&Cluster) -> Result<Report>,
}

const ROUTINE: &str = "Routine";
const MACHINES: &str = "Machines";
const CUT_OFF: &str = "One of three is cut off";
const TWO_NODES: &str = "Two nodes";

pub(super) const ROWS: [Row; 22] = [
    Row {
        name: "deploy",
        group: ROUTINE,
        title: "a rolling deploy",
        tell: |cluster| free_of_cost(stories::rolling_deploy(cluster, Routing::Healthy)?),
    },
    Row {
        name: "deploy-alb",
        group: ROUTINE,
        title: "the same behind an ALB",
        tell: |cluster| free_of_cost(stories::rolling_deploy(cluster, Routing::Alb)?),
    },
    Row {
        name: "scale-out",
        group: ROUTINE,
        title: "three nodes become seven, which boot for 40 s",
        tell: |cluster| free_of_cost(stories::three_become_seven(cluster)?),
    },
    Row {
        name: "scale-in",
        group: ROUTINE,
        title: "five nodes become two",
        tell: |cluster| free_of_cost(stories::five_become_two(cluster)?),
    },
    Row {
        name: "full-stop",
        group: ROUTINE,
        title: "all restart at once, with persistence",
        tell: stories::full_stop,
    },
    Row {
        name: "crash",
        group: MACHINES,
        title: "one of three crashes and returns",
        tell: |cluster| stories::crash_and_return(cluster, 3, Routing::Healthy),
    },
    Row {
        name: "crash-alb",
        group: MACHINES,
        title: "the same behind an ALB",
        tell: |cluster| stories::crash_and_return(cluster, 3, Routing::Alb),
    },
    Row {
        name: "two-down",
        group: MACHINES,
        title: "two of three crash and stay down",
        tell: |cluster| stories::two_of_three_vanish(cluster, Duration::ZERO, LONG),
    },
    Row {
        name: "dwindle",
        group: MACHINES,
        title: "four of six crash, one every 15 s",
        tell: stories::six_become_two,
    },
    Row {
        name: "stalls",
        group: MACHINES,
        title: "one stalls for 0.3 to 1.2 s, six times",
        tell: stories::short_stalls,
    },
    Row {
        name: "short-hang",
        group: MACHINES,
        title: "one hangs for 30 s",
        tell: |cluster| stories::one_of_three_hangs(cluster, 30 * SECOND),
    },
    Row {
        name: "long-hang",
        group: MACHINES,
        title: "one hangs for minutes",
        tell: |cluster| stories::one_of_three_hangs(cluster, LONG),
    },
    Row {
        name: "cut-short",
        group: CUT_OFF,
        title: "for 0.4 to 5 s, six times",
        tell: stories::short_cuts,
    },
    Row {
        name: "cut-haproxy",
        group: CUT_OFF,
        title: "behind HAProxy's checks",
        tell: |cluster| cut_one_off(cluster, 3, Routing::Healthy, LONG),
    },
    Row {
        name: "cut-alb",
        group: CUT_OFF,
        title: "behind an ALB's checks, for 7 minutes",
        tell: |cluster| cut_one_off(cluster, 3, Routing::Alb, ALB_CYCLE),
    },
    Row {
        name: "cut-unchecked",
        group: CUT_OFF,
        title: "without checks",
        tell: |cluster| cut_one_off(cluster, 3, Routing::Unchecked, LONG),
    },
    Row {
        name: "cut-sticky",
        group: CUT_OFF,
        title: "behind sticky routing",
        tell: |cluster| cut_one_off(cluster, 3, Routing::Sticky, LONG),
    },
    Row {
        name: "two-crash",
        group: TWO_NODES,
        title: "the newer one crashes, and stays in the seeds",
        tell: |cluster| stories::one_of_two_crashes(cluster, false),
    },
    Row {
        name: "two-first-crash",
        group: TWO_NODES,
        title: "the same with the tie-breaker",
        tell: |cluster| stories::one_of_two_crashes(cluster, true),
    },
    Row {
        name: "two-cut",
        group: TWO_NODES,
        title: "the network between them fails",
        tell: |cluster| cut_one_off(cluster, 2, Routing::Healthy, LONG),
    },
    Row {
        name: "two-stop",
        group: TWO_NODES,
        title: "one stops while it is cut off",
        tell: stories::stop_behind_a_cut,
    },
    Row {
        name: "mistyped-seed",
        group: "A mistake",
        title: "a rollout with a mistyped seed",
        tell: |cluster| Ok(stories::mistyped_seed(cluster, 3)?.0),
    },
];

/// One story on one site.
#[derive(Clone, Copy)]
pub(super) struct Cell {
    pub(super) row: &'static Row,
    pub(super) column: &'static Column,
}

impl Cell {
    /// Row by row.
    pub(super) fn all() -> Vec<Self> {
        let mut cells = Vec::new();
        for row in &ROWS {
            for column in &COLUMNS {
                cells.push(Self { row, column });
            }
        }
        cells
    }

    pub(super) fn name(self) -> String {
        format!("{}/{}", self.row.name, self.column.name)
    }
}

/// Routine gets no margin and no second try, and no record can accept a cost.
fn free_of_cost(report: Report) -> Result<Report> {
    let is_free = Figures::of(&report) == Figures::default();
    ensure!(
        is_free,
        "this must cost nothing, but {} users are disrupted, {report}",
        report.disrupted
    );
    Ok(report)
}

fn cut_one_off(
    cluster: &Cluster,
    count: usize,
    routing: Routing,
    length: Duration,
) -> Result<Report> {
    let nodes = stories::form(cluster, count)?;
    stories::cut_off(cluster, &nodes[..1], Traffic { routing, ..TRAFFIC }, length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_may_not_cost_a_single_user_or_request() {
        let free = || Report { users: 1_000, requests: 100_000, ..Report::default() };
        assert!(free_of_cost(free()).is_ok());
        assert!(free_of_cost(Report { signed_out: 1, ..free() }).is_err());
        assert!(free_of_cost(Report { disrupted: 1, ..free() }).is_err());
        assert!(free_of_cost(Report { failed: 1, ..free() }).is_err());
    }
}
