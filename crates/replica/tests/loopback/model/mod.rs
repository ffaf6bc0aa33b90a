//! A model of what users expect from the web layer. Browsers with several tabs take random steps on
//! three nodes, while responses are lost or late and time passes (promises P3, P5, P12). Other sites
//! post forms and have links, with `SameSite=Lax` or `Strict`. Pages pass a shared cache, and stay in a
//! private one. Each user also has a phone. Half of the runs have the default layer, and half
//! `keep_user_across_sites`.
//!
//! `PROPTEST_RNG_SEED` chooses other runs, and `PROPTEST_CASES` more of them.

mod site;
mod step;
mod visitor;

use std::rc::Rc;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use self::site::{app, layer, nested_app};
use self::step::{Delivery, Step, step};
use self::visitor::Visitor;
use crate::cluster::{Cluster, Members};
use crate::support::advance_clocks;

const BROWSERS: usize = 12;
const STEPS: usize = 500;

/// Returns the history of each visitor who was let down.
async fn run(same_site: &str, keeps_user: bool, steps: Vec<(usize, usize, Step)>) -> Vec<String> {
    let settings = format!("session.cookie = {{ host_prefix = false, same_site = '{same_site}' }}");
    let cluster = Cluster::in_step(Members::Fixed, 3, &settings).await;
    let nodes = [1, 2, 3].map(|number| cluster.node(number).clone());
    let [first, second, third] = nodes.each_ref().map(|node| layer(node, keeps_user));
    let apps = [app(first), app(second), nested_app(third)];
    let proxy = Rc::default();
    let visitor = |number| {
        Some(Visitor::new(format!("user{number}"), same_site == "strict", keeps_user, &proxy))
    };
    let mut visitors: Vec<Option<Visitor>> = (0..BROWSERS).map(visitor).collect();
    let last = [Step::Deliver, Step::Look(Delivery::AtOnce)];
    let last = (0..BROWSERS).flat_map(|number| last.clone().map(|step| (number, 0, step)));
    let mut failures = Vec::new();
    for (number, node, step) in steps.into_iter().chain(last) {
        let mut concerned = number..number + 1;
        if let Step::Wait { seconds } = step {
            advance_clocks(&nodes, seconds).await;
            concerned = 0..BROWSERS;
        }
        for place in &mut visitors[concerned] {
            let Some(visitor) = place else { continue };
            let two_apps = [&apps[node], &apps[(node + 1) % apps.len()]];
            if let Err(fault) = visitor.take(&step, &nodes[node], two_apps).await {
                failures.push(format!("FAULT: {fault}\n{}", visitor.history.join("\n")));
                *place = None;
            }
        }
    }
    failures
}

#[test]
fn a_logout_holds_and_a_login_works_whatever_browsers_do() {
    let mut config = Config { max_shrink_iters: 0, failure_persistence: None, ..Config::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = 12;
    }
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    println!("seed: {:?}", config.rng_seed);
    let steps = prop::collection::vec((0..BROWSERS, 0..3usize, step()), STEPS);
    let runs = (select(&["lax", "strict"][..]), any::<bool>(), steps);
    let outcome = TestRunner::new(config).run(&runs, |(same_site, keeps_user, steps)| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let failures = runtime.block_on(run(same_site, keeps_user, steps));
        let setup = format!("SameSite={same_site}, keeps the user: {keeps_user}");
        prop_assert!(failures.is_empty(), "{}\n{}", setup, failures.join("\n\n"));
        Ok(())
    });
    // The histories say more than the steps of all browsers.
    if let Err(proptest::test_runner::TestError::Fail(histories, _)) = &outcome {
        panic!("{histories}");
    }
    outcome.unwrap();
}
