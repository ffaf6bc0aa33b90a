//! Exhaustive checks of small clusters.

use protocol_sim::explore::{Bounds, Explored, Plan, explore};

fn explored(plan: &Plan, depth: usize) -> Explored {
    explore(plan, Bounds { depth, convergence_sample: 50 }, &|| true)
}

/// Three events in any order violate no invariant, in any plan.
#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn three_events_in_any_order_break_nothing() {
    for nodes in [2, 3] {
        for plan in Plan::all(nodes) {
            let explored = explored(&plan, 3);
            let found = explored.found.map(|found| (found.violation, found.trace.join("\n")));
            assert!(found.is_none(), "{} of {nodes} nodes: {found:?}", plan.name);
            assert!(explored.complete && explored.levels.iter().all(|states| *states > 0));
        }
    }
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn a_search_is_deterministic() {
    let plan = Plan::named("move", 2).expect("a plan");
    assert_eq!(explored(&plan, 4).levels, explored(&plan, 4).levels);
}

#[test]
#[expect(clippy::disallowed_types, reason = "only a process has an exit status")]
fn the_program_succeeds_only_if_it_has_finished_a_plan() {
    let status = |arguments: &str| {
        let mut explore = std::process::Command::new(env!("CARGO_BIN_EXE_explore"));
        explore.args(["--nodes=2", "--depth=1"]).args(arguments.split(' '));
        explore.output().expect("it starts").status.code()
    };
    assert_eq!(status("--only=fixed"), Some(0));
    assert_eq!(status("--only=fixed --seconds=0"), Some(1));
    assert_eq!(status("--only=unknown"), Some(1));
}
