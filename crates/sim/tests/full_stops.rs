//! After a stop of all nodes, sessions are back if the logs are, and no logout is undone.

use sim::{Scenario, Views, merge};

#[test]
fn sessions_survive_full_stops_and_ended_ones_stay_ended() {
    for views in [Views::AgreedAll, Views::AgreedBackups] {
        let scenario = Scenario::of(views);
        let run = |seed| {
            merge::run_full_stops(&scenario, seed).unwrap_or_else(|violation| {
                panic!("{violation}\nreproduce: {} --full-stops", scenario.command(seed))
            })
        };
        let reports: Vec<merge::Report> = (0..40).map(run).collect();
        // Without these situations, the runs would prove nothing.
        assert!(reports.iter().any(|report| report.kept_promises == report.full_stops));
        assert!(reports.iter().any(|report| report.kept_promises > 0 && report.discards > 0));
        assert!(reports.iter().any(|report| report.failed_restores > 0));
    }
}

/// A node crashes right after it has joined (7884), and all crash right after one has left (17029).
#[test]
fn rare_full_stops_end_well() {
    for seed in [7884, 17029] {
        let run = merge::run_full_stops(&Scenario::of(Views::AgreedAll), seed);
        assert!(run.is_ok(), "seed {seed}: {:?}", run.err());
    }
}
