//! The manifests and the chart on the real Kubernetes of `cluster-tests/kubernetes`.

mod api;
mod bad_deploys;
mod helm;
mod manifests;
mod pods;
mod site;
mod traffic;

use std::fmt::Debug;

use anyhow::Result;

pub(super) use api::{items, text};
pub(in crate::scenario) use bad_deploys::bad_deploys;
pub(in crate::scenario) use helm::helm;
pub(in crate::scenario) use manifests::manifests;

use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::wait::in_background;
use api::Api;
use site::Site;

/// The name of the release, and of its workload, Service and Secret.
const RELEASE: &str = "my-service";

/// The default of the chart.
const REPLICAS: usize = 3;

/// Runs each case on a site of its own. The cases run at the same time, because they mostly wait.
fn run_cases<C: Copy + Debug + Sync>(
    run: &ScenarioRun<'_>,
    api: &Api,
    cases: &[C],
    test: impl Fn(&Site<'_>, C) -> Result<ScenarioReport> + Sync,
) -> ScenarioReport {
    let run_case = |case: C| -> Result<ScenarioReport> {
        let site = Site::create(run, api, &format!("{case:?}"))?;
        let result = test(&site, case);
        let mut report = run.new_report();
        match result {
            Ok(result) => report.merge(result),
            Err(error) => report.fail(format!("{case:?}: {error:#}")),
        }
        if !report.has_passed() {
            report.fail(site.describe());
        }
        site.remove()?;
        Ok(report)
    };
    let (results, ()) = in_background(cases.len(), |index, _| run_case(cases[index]), || ());
    let mut report = run.new_report();
    for result in results {
        match result {
            Ok(result) => report.merge(result),
            Err(error) => report.fail(format!("{error:#}")),
        }
    }
    report
}
