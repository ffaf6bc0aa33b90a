//! Nodes that do not reach each other for a while.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::failures::TWO_BACKUPS;
use super::trial::{POLL_INTERVAL, Trial, spawn, stop, wait_until_one_cluster};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, Setup};
use crate::proxy::links_between;
use crate::wait::{IsOver, in_background, run_for, wait_for};

/// Shortens the wait for silent seeds.
const RETURN_WITHIN: (&str, &str) = ("REPLICA__CLUSTER__RETURN_WITHIN", "12s");

/// Longer than that, and than the waits before a founding and a recovery.
const PATIENCE: Duration = Duration::from_secs(18);

fn behind_proxy<'s>(variables: &'s [(&'s str, &'s str)]) -> Setup<'s> {
    Setup { variables, proxy_seed: Some(fastrand::u64(..1 << 32)), ..Setup::default() }
}

pub(super) fn two_halves(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(4, behind_proxy(TWO_BACKUPS), |trial, cluster, mut visitors| {
        let halves = [[0, 1], [2, 3]];
        cluster.proxy()?.cut(&links_between(&halves[0], &halves[1]));
        let mut groups = vec![visitors.split_off(), visitors];
        for (number, half) in halves.iter().enumerate() {
            wait_until_one_cluster(cluster, half)?;
            groups[number].write_and_sign_out(cluster, half)?;
            groups.push(trial.sign_in(cluster, half)?);
        }
        cluster.proxy()?.heal();
        trial.heals(cluster)?;
        groups.iter().try_for_each(|group| group.check_all_kept(cluster, &cluster.running()))
    })
}

pub(super) fn two_groups(trial: &mut Trial<'_>) -> Result<()> {
    trial.on_new(5, behind_proxy(&[("REPLICA__CLUSTER__EXPECT", "1")]), |trial, cluster| {
        let all = [0, 1, 2, 3, 4];
        let (smaller, larger) = all.split_at(2);
        cluster.proxy()?.cut(&links_between(smaller, larger));
        spawn(cluster, &all)?;
        wait_until_one_cluster(cluster, smaller)?;
        wait_until_one_cluster(cluster, larger)?;
        let of_smaller = trial.sign_in(cluster, smaller)?;
        let of_larger = trial.sign_in(cluster, larger)?;
        let cluster = &*cluster;
        let keep_asking = |_, is_over: IsOver<'_>| {
            while !is_over() {
                of_larger.check_signed_in(cluster, larger)?;
                for node in larger {
                    Client::new().get_ok(cluster.http(*node), "/health")?;
                }
                run_for(POLL_INTERVAL);
            }
            anyhow::Ok(())
        };
        cluster.proxy()?.heal();
        let (served, healed) = in_background(1, keep_asking, || trial.heals(cluster));
        healed?;
        served.into_iter().collect::<Result<()>>().context("the larger group, during the merge")?;
        of_smaller.check_all_kept(cluster, &all)?;
        of_larger.check_all_kept(cluster, &all)
    })
}

pub(super) fn silent_seeds(trial: &mut Trial<'_>) -> Result<()> {
    let variables = &[RETURN_WITHIN, ("REPLICA__CLUSTER__EXPECT", "1")];
    trial.on(3, behind_proxy(variables), |trial, cluster, visitors| {
        stop(cluster, &[2])?;
        cluster.proxy()?.cut(&links_between(&[0, 1], &[2]));
        spawn(cluster, &[2])?;
        let parts = [
            "UDP".to_owned(),
            cluster.advertised(0)?.to_string(),
            cluster.advertised(1)?.to_string(),
        ];
        let explains = |text: &str| parts.iter().all(|part| text.contains(part));
        for status in [503, 200] {
            let health =
                wait_for(&format!("/health answers {status} and names {parts:?}"), || {
                    let health = Client::new().get(cluster.http(2), "/health").ok()?;
                    (health.status == 200 || status == 503 && explains(&health.body))
                        .then_some(health)
                })?;
            ensure!(
                health.status == status && explains(&health.body),
                "the island says {health:?}"
            );
        }
        let log = cluster.process(2)?.error_lines();
        ensure!(log.iter().any(|line| explains(line)), "its log does not name {parts:?}");
        let of_island = trial.sign_in(cluster, &[2])?;
        cluster.proxy()?.heal();
        trial.heals_with(cluster, &visitors)?;
        of_island.check_all_kept(cluster, &cluster.running())
    })
}

pub(super) fn refuse(trial: &mut Trial<'_>) -> Result<()> {
    let variables = &[
        RETURN_WITHIN,
        TWO_BACKUPS[0],
        ("REPLICA__CLUSTER__WITHOUT_MAJORITY", "refuse"),
        ("REPLICA__CLUSTER__EXPECT", "5"),
    ];
    trial.on(5, behind_proxy(variables), |trial, cluster, visitors| {
        let (minority, majority) = [0, 1, 2, 3, 4].split_at(2);
        cluster.proxy()?.cut(&links_between(minority, majority));
        refuses_writes(cluster, minority)?;
        cluster.kill_together(minority)?;
        spawn(cluster, minority)?;
        refuses_writes(cluster, minority).context("after a restart")?;
        let of_majority = trial.sign_in(cluster, majority)?;
        cluster.proxy()?.heal();
        trial.heals_with(cluster, &visitors)?;
        of_majority.check_all_kept(cluster, &cluster.running())?;

        cluster.kill_together(majority)?;
        refuses_writes(cluster, minority).context("after the majority has died")?;
        cluster.operate(minority[0], &["members", "recover", "--yes"])?;
        trial.heals(cluster)
    })
}

/// Waits until the nodes refuse sign-ins, and checks that they keep doing so.
fn refuses_writes(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let refuses = |node: &usize| {
        let response = Client::new().get(cluster.http(*node), "/login?user=minority");
        response.is_ok_and(|response| response.status == 503)
    };
    let is_unhealthy = |node: &usize| Client::new().get_ok(cluster.http(*node), "/health").is_err();
    wait_for("the minority is unhealthy", || nodes.iter().all(is_unhealthy).then_some(()))?;
    let since = Instant::now();
    while since.elapsed() < PATIENCE {
        ensure!(
            nodes.iter().all(refuses),
            "a minority accepts a write after {:?}",
            since.elapsed()
        );
        run_for(POLL_INTERVAL);
    }
    Ok(())
}
