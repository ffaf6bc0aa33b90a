//! Breadth-first search over states; each state is visited once.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::cluster::Cluster;
use super::plan::Plan;
use super::step::Step;
use crate::Violation;

/// Limits of a search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Maximum number of events.
    pub depth: usize,
    /// Checks convergence for one in this many states of the last level; 0 disables the check.
    pub convergence_sample: u128,
}

/// A violation, and how to reach it.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The violated invariant.
    pub violation: Violation,
    /// A shortest trace: one event per line, each followed by the state of the nodes.
    pub trace: Vec<String>,
}

/// The result of a search.
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// Number of new states by number of events.
    pub levels: Vec<usize>,
    /// Events that were skipped because too many messages would be in flight.
    pub skipped_events: usize,
    /// States checked for convergence.
    pub convergence_checks: usize,
    /// True if all levels were completed.
    pub complete: bool,
    /// The violation, if any.
    pub found: Option<Counterexample>,
}

impl Explored {
    /// Total number of states.
    #[must_use]
    pub fn states(&self) -> usize {
        self.levels.iter().sum()
    }
}

/// The events that lead to a state, last one first.
struct Trace {
    step: Step,
    before: Option<Rc<Self>>,
}

struct Search<'a> {
    plan: &'a Plan,
    bounds: Bounds,
    begin: Cluster,
    seen: BTreeSet<u128>,
    /// The states along the last replayed path. The search stores only paths and replays them;
    /// neighbouring paths share all but their last events.
    cached_path: Vec<(Rc<Trace>, Cluster)>,
    explored: Explored,
}

/// Explores a plan. `keep_going` is called from time to time; it returns false when time is up.
#[must_use]
pub fn explore(plan: &Plan, bounds: Bounds, keep_going: &dyn Fn() -> bool) -> Explored {
    let begin = match Cluster::begin(plan) {
        Ok(begin) => begin,
        Err(violation) => {
            let trace = vec!["during setup".to_owned()];
            return Explored {
                found: Some(Counterexample { violation, trace }),
                ..Explored::default()
            };
        }
    };
    let explored = Explored { levels: vec![1], ..Explored::default() };
    let seen = BTreeSet::from([begin.fingerprint()]);
    Search { plan, bounds, begin, seen, cached_path: Vec::new(), explored }.run(keep_going)
}

impl Search<'_> {
    fn run(mut self, keep_going: &dyn Fn() -> bool) -> Explored {
        let mut frontier = vec![None];
        for depth in 1..=self.bounds.depth {
            let mut next = Vec::new();
            self.explored.levels.push(0);
            for (number, path) in frontier.into_iter().enumerate() {
                let time_left = number % 64 != 0 || keep_going();
                if !time_left {
                    return self.explored;
                }
                if let Err(found) = self.expand(path.as_ref(), depth, &mut next) {
                    self.explored.found = Some(found);
                    return self.explored;
                }
            }
            frontier = next;
        }
        self.explored.complete = true;
        self.explored
    }

    /// Tries every event in one state.
    fn expand(
        &mut self,
        path: Option<&Rc<Trace>>,
        depth: usize,
        next: &mut Vec<Option<Rc<Trace>>>,
    ) -> Result<(), Counterexample> {
        let state = self.replay(path);
        let is_last = depth == self.bounds.depth;
        for step in state.steps(self.plan) {
            let found = |violation, checks_convergence| Counterexample {
                violation,
                trace: trace(self.plan, &self.begin, path, step, checks_convergence),
            };
            let after =
                state.after(self.plan, step).map_err(|violation| found(violation, false))?;
            if after.in_flight.len() > self.plan.in_flight_max {
                self.explored.skipped_events += 1;
                continue;
            }
            let fingerprint = after.fingerprint();
            if !self.seen.insert(fingerprint) {
                continue;
            }
            self.explored.levels[depth] += 1;
            if !is_last {
                next.push(Some(Rc::new(Trace { step, before: path.cloned() })));
            } else if self.bounds.convergence_sample > 0
                && (fingerprint >> 64).is_multiple_of(self.bounds.convergence_sample)
            {
                self.explored.convergence_checks += 1;
                let mut at_rest = after;
                at_rest
                    .converge(self.plan, fingerprint & 1 == 1)
                    .map_err(|violation| found(violation, true))?;
            }
        }
        Ok(())
    }

    /// Replays a path and returns its last state.
    fn replay(&mut self, path: Option<&Rc<Trace>>) -> Cluster {
        let steps = steps_of(path);
        let shared =
            self.cached_path.iter().zip(&steps).take_while(|((a, _), b)| Rc::ptr_eq(a, b)).count();
        self.cached_path.truncate(shared);
        for path in steps.into_iter().skip(shared) {
            let state = self.cached_path.last().map_or(&self.begin, |(_, state)| state);
            // The path was checked before, so this cannot fail.
            let Ok(state) = state.after(self.plan, path.step) else { break };
            self.cached_path.push((path, state));
        }
        self.cached_path.last().map_or_else(|| self.begin.clone(), |(_, state)| state.clone())
    }
}

/// The steps of a path, first one first.
fn steps_of(path: Option<&Rc<Trace>>) -> Vec<Rc<Trace>> {
    let mut steps = Vec::new();
    let mut rest = path;
    while let Some(path) = rest {
        steps.push(Rc::clone(path));
        rest = path.before.as_ref();
    }
    steps.reverse();
    steps
}

fn trace(
    plan: &Plan,
    begin: &Cluster,
    path: Option<&Rc<Trace>>,
    last: Step,
    checks_convergence: bool,
) -> Vec<String> {
    let mut lines = vec![format!("      {}", begin.status())];
    let mut state = begin.clone();
    for step in steps_of(path).iter().map(|path| path.step).chain([last]) {
        lines.push(format!("{:>3}.  {}", lines.len() / 2 + 1, state.describe(plan, step)));
        let Ok(next) = state.after(plan, step) else { break };
        state = next;
        lines.push(format!("      {}", state.status()));
    }
    if checks_convergence {
        lines.push("  then the cluster is left to converge".to_owned());
    }
    lines
}
