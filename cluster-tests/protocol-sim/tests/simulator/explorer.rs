//! Exhaustive checks of small clusters: the protocol passes, and disabled rules are detected.

use protocol_sim::explore::{Bounds, Explored, Plan, explore};

fn explored(plan: &Plan, depth: usize) -> Explored {
    explore(plan, Bounds { depth, convergence_sample: 50 }, &|| true)
}

/// Three events in any order violate no invariant, in any plan.
#[test]
#[ignore = "long; `cargo x ci --tests` runs it"]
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
#[ignore = "long; `cargo x ci --tests` runs it"]
fn a_search_is_deterministic() {
    let plan = Plan::named("move", 2).expect("a plan");
    assert_eq!(explored(&plan, 4).levels, explored(&plan, 4).levels);
}

mod mutants {
    use protocol::{Rule, Rules};

    use super::*;

    /// Runs the plans in order until one detects the disabled rule.
    fn noticed_as(rule: Rule) -> Option<(&'static str, usize)> {
        Plan::targeted().into_iter().find_map(|plan| {
            let plan = Plan { rules: Rules::without(rule), ..plan };
            let explored = explored(&plan, plan.depth.min(5));
            explored.found.map(|found| (found.violation.rule, explored.levels.len() - 1))
        })
    }

    #[test]
    #[ignore = "long; `cargo x ci --tests` runs it"]
    fn disabled_rules_are_detected() {
        for (rule, expected) in [
            (Rule::DirtyUntilAck, ("B1", 1)),
            (Rule::GoneAfterEnd, ("I-TERM", 2)),
            (Rule::FirstAddition, ("I-COV", 3)),
            (Rule::BaseCheck, ("I-COV", 4)),
            (Rule::LossGate, ("V8", 2)),
            (Rule::Seal, ("I-NF", 2)),
        ] {
            assert_eq!(noticed_as(rule), Some(expected), "{rule:?}");
        }
    }
}
