//! Scales one service up and down under load.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::scaled_service::ScaledService;
use super::{BuildFolders, Engine};
use crate::client::{Client, CookieJar};
use crate::cluster::Nodes;
use crate::scenario::{ScenarioReport, ScenarioRun};

const FIRST_SIZE: usize = 3;
const LATER_SIZES: [usize; 3] = [5, 1, 3];

/// Users who sign in at the start. Each size has its own, whose sessions no request has fetched
/// since then.
const IDLE_USERS_PER_SIZE: usize = 40;

/// Checks the promises P1, P3 and P7.
pub(super) fn scale(
    run: &ScenarioRun<'_>,
    engine: &Engine,
    folders: &BuildFolders,
) -> Result<ScenarioReport> {
    let mut service = ScaledService::new(engine, folders, run.program, run.settings.mode)?;
    run.status.step(&format!("starting {FIRST_SIZE} containers"));
    service.scale(FIRST_SIZE)?;
    service.wait_for_full_copies().with_context(|| service.logs())?;
    let sign_in = |user: usize| {
        Ok(Client::logged_in(service.http(user % FIRST_SIZE), &format!("idle{user}"))?.jar)
    };
    let users = 0..IDLE_USERS_PER_SIZE * LATER_SIZES.len();
    let idle: Vec<CookieJar> = users.map(sign_in).collect::<Result<_>>()?;
    let mut report = run.under_load(&mut service, None, |test| {
        for (size, idle) in LATER_SIZES.into_iter().zip(idle.chunks(IDLE_USERS_PER_SIZE)) {
            test.step(&format!("scaling to {size}"));
            let since = Instant::now();
            test.cluster.scale(size)?;
            test.wait_for_full_copies(since)?;
            check_signed_in(test.cluster, idle).with_context(|| format!("with {size} nodes"))?;
            test.wait_for_requests()?;
        }
        Ok(())
    })?;
    report.sessions += idle.len() as u64;
    Ok(report)
}

fn check_signed_in(service: &impl Nodes, users: &[CookieJar]) -> Result<()> {
    let mut client = Client::new();
    for (jar, node) in users.iter().zip(service.running().into_iter().cycle()) {
        client.jar = jar.clone();
        let response = client.get(service.http(node), "/count")?;
        ensure!(response.status == 200, "an idle user got {response:?}");
    }
    Ok(())
}
