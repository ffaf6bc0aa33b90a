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
