//! Clusters that meet become one, with all writes and logouts.

use sim::{Scenario, Views, merge};

fn run(scenario: &Scenario, seed: u64) -> merge::Report {
    merge::run(scenario, seed).unwrap_or_else(|violation| {
        panic!("{violation}\nreproduce: {} --merge", scenario.command(seed))
    })
}

#[test]
fn clusters_that_meet_become_one_with_all_writes_and_logouts() {
    for views in [Views::AgreedAll, Views::AgreedBackups] {
        let scenario = Scenario::of(views);
        let reports: Vec<merge::Report> = (0..50).map(|seed| run(&scenario, seed)).collect();
        // Without these situations, the runs would prove nothing.
        assert!(reports.iter().any(|report| report.foundings > 1));
        assert!(reports.iter().any(|report| report.foundings == 1 && report.recoveries > 1));
        assert!(reports.iter().any(|report| report.moves > 1 && report.remote_logouts > 0));
    }
}

/// In these runs an owner waits for the write of another process until the deadline of a forwarded
/// edit, or (4289) a process follows a generation whose only member crashes, or (13757) a listed
/// process has left the cluster.
#[test]
fn rare_merges_end_well() {
    for seed in [7135, 13757] {
        run(&Scenario::of(Views::AgreedAll), seed);
    }
    for seed in [4209, 4289, 6684] {
        run(&Scenario::of(Views::AgreedBackups), seed);
    }
}

#[test]
fn clients_without_tokens_read_what_all_owners_have_acknowledged() {
    for views in [Views::AgreedAll, Views::AgreedBackups] {
        let scenario = Scenario::of(views);
        let run = |seed| {
            merge::run_keys(&scenario, seed).unwrap_or_else(|violation| {
                panic!("{violation}\nreproduce: {} --keys", scenario.command(seed))
            })
        };
        let reads: u64 = (0..12).map(|seed| run(seed).reads_in_transitions).sum();
        assert!(reads > 200, "only {reads} reads met a transition");
    }
}
