//! Events that an operator causes: full stops, rolling deploys, scaling.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::trial::{POLL_INTERVAL, Trial, leader, spawn, stop};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, SECRET, Setup, node_name};
use crate::scenario::{LoadTest, Mode};
use crate::system_faults::Dns;
use crate::wait::{wait_for, wait_for_within};

const ALL: [usize; 3] = [0, 1, 2];

const MODE: &str = "REPLICA__REPLICATION__MODE";

/// A cluster that was founded without all seeds answers 503 for old cookies for 30 s.
const OLD_COOKIES_TIMEOUT: Duration = Duration::from_secs(45);

fn has_mode(cluster: &Cluster, mode: Mode) -> bool {
    cluster.all(|status| status["backups"].is_null() == (mode == Mode::AllToAll))
}

pub(super) fn mode_after_full_stop(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        let mode = trial.run.settings.mode.other();
        stop(cluster, &ALL)?;
        for node in ALL {
            cluster.set_variables(node, [(MODE, mode.name().to_owned())]);
        }
        spawn(cluster, &ALL)?;
        trial.heals(cluster)?;
        ensure!(has_mode(cluster, mode), "the mode is not {}", mode.name());
        visitors.check_all_gone(cluster)
    })
}

pub(super) fn two_return(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        stop(cluster, &ALL)?;
        let away = fastrand::usize(..ALL.len());
        spawn(cluster, &[(away + 1) % 3, (away + 2) % 3])?;
        trial.heals(cluster).with_context(|| format!("without {}", node_name(away)))?;
        let are_gone = || visitors.check_all_gone(cluster).ok();
        wait_for_within("old cookies get 401", OLD_COOKIES_TIMEOUT, POLL_INTERVAL, are_gone)
    })
}

pub(super) fn empty_disks(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        stop(cluster, &ALL)?;
        cluster.wipe_disk(0)?;
        cluster.wipe_disk(1)?;
        spawn(cluster, &ALL)?;
        trial.heals(cluster)?;
        visitors.check_all_gone(cluster)
    })
}

pub(super) fn no_volume(trial: &mut Trial<'_>) -> Result<()> {
    trial.on_new(3, Setup { has_one_port: true, ..Setup::default() }, |trial, cluster| {
        let files = ALL.map(|node| cluster.path(&node_name(node)).join("node.toml"));
        for file in files.iter().filter(|file| file.exists()) {
            let text = std::fs::read_to_string(file)?;
            let is_kept =
                |line: &&str| !line.starts_with("data_dir") && !line.starts_with("expect");
            std::fs::write(file, text.lines().filter(is_kept).collect::<Vec<_>>().join("\n"))?;
        }
        let dns = Dns::prepare(cluster)?;
        dns.publish(cluster, &[0], Duration::ZERO)?;
        spawn(cluster, &[0])?;
        trial.heals(cluster)?;
        let visitors = trial.sign_in(cluster, &[0])?;
        dns.publish(cluster, &ALL, Duration::ZERO)?;
        spawn(cluster, &[1, 2])?;
        trial.heals_with(cluster, &visitors)
    })
}

pub(super) fn rolling_stops(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        let stops = trial.run.settings.options.stops;
        trial.under_load(cluster, |test| {
            for number in 1..=stops {
                // The leader is still making a voter of the node that has just returned.
                let node = leader(test.cluster)?;
                test.step(&format!("stop {number} of {stops}"));
                stop(test.cluster, &[node])?;
                test.start(node)?;
                let warning = test
                    .cluster
                    .logs()
                    .lines()
                    .find(|line| line.contains("stolen"))
                    .map(str::to_owned);
                ensure!(warning.is_none(), "a node suspects an attack: {warning:?}");
            }
            Ok(())
        })?;
        trial.heals_with(cluster, &visitors)
    })
}

/// Restarts one node after another with more variables.
fn deploy(test: &mut LoadTest<'_>, variables: &[(&'static str, String)]) -> Result<()> {
    for node in ALL {
        stop(test.cluster, &[node])?;
        test.cluster.set_variables(node, variables.to_vec());
        test.start(node)?;
    }
    Ok(())
}

pub(super) fn rolling_mode(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        let mode = trial.run.settings.mode.other();
        trial.under_load(cluster, |test| {
            deploy(test, &[(MODE, mode.name().to_owned())])?;
            test.wait_until("the mode has changed", |cluster| has_mode(cluster, mode))
        })?;
        trial.heals_with(cluster, &visitors)
    })
}

pub(super) fn rotation(trial: &mut Trial<'_>) -> Result<()> {
    const RETIRED: &str = "REPLICA__CLUSTER__RETIRED_SECRETS";
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        let old = cluster.secret(0).context("the cluster has no secret")?.to_owned();
        let new = cluster.new_secret()?;
        let mut browser = Client::new();
        browser.get_ok(cluster.http(0), "/remember?user=ada")?;
        browser.jar.close_browser();
        trial.under_load(cluster, |test| {
            deploy(test, &[(SECRET, format!("{old},{new}"))])?;
            deploy(test, &[(SECRET, format!("{new},{old}"))])?;
            deploy(test, &[(SECRET, new.clone()), (RETIRED, old.clone())])
        })?;
        trial.heals_with(cluster, &visitors)?;
        browser.get_ok(cluster.http(1), "/count").context("the refresh token from before")?;

        stop(cluster, &[2])?;
        cluster.set_variables(2, [(SECRET, old), (RETIRED, String::new())]);
        spawn(cluster, &[2])?;
        wait_for("/health names the secret", || {
            let health = Client::new().get(cluster.http(2), "/health").ok()?;
            health.body.contains("cluster.secret").then_some(())
        })?;
        ensure!(cluster.counter(2, "sessions")? == 0, "the retired secret has admitted a node");
        Ok(())
    })
}
