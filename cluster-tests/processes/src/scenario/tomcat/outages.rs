//! What the table of guarantees says of a pause, a split and a full stop, with the default settings.

use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::program::LOG_FOLDER;

use super::faults::expect_unavailable;
use super::site::{Browser, NODES, Site};
use crate::cluster::{Nodes as _, members};
use crate::scenario::load_test::start_founders;
use crate::wait::{IsOver, TIMEOUT, in_background, run_for, wait_for};

/// The node that pauses or is cut off.
const VICTIM: usize = 2;

/// What `Shop.java` answers without a session.
const GUEST: &str = "nobody";

const USER: &str = "get?k=user";

pub(super) fn a_tomcat_catches_up_after_its_node_has_paused(site: &mut Site) -> Result<()> {
    let mut writes = log_in_everywhere(site, "nia")?;
    let mut leaves = log_in_everywhere(site, "oli")?;

    site.cluster.pause(VICTIM)?;
    let is_removed = || site.cluster.status(0).is_ok_and(|it| members(&it).len() < NODES);
    site.cluster.wait_until("the paused node is removed", is_removed)?;
    writes.expect(0, "set?k=user&v=noa", "nia")?;
    leaves.clone().expect(0, "logout", "null")?;
    let mut arrives = site.log_in(0, "pam")?;
    expect_unavailable(&writes.get(VICTIM, USER)?)?;

    site.cluster.resume(VICTIM)?;
    writes.expect(VICTIM, USER, "noa")?;
    leaves.expect(VICTIM, USER, GUEST)?;
    arrives.expect(VICTIM, USER, "pam")?;
    site.cluster.wait_for_full_copies()
}

pub(super) fn a_short_stall_loses_no_write(site: &mut Site) -> Result<()> {
    let mut browser = log_in_everywhere(site, "uli")?;
    site.cluster.pause(VICTIM)?;
    let resume = |_, _: IsOver<'_>| {
        run_for(Duration::from_millis(500));
        site.cluster.resume(VICTIM)
    };
    let (mut resumed, result) = in_background(1, resume, || {
        browser.expect(0, "set?k=user&v=una", "uli")?;
        browser.expect(VICTIM, USER, "una")
    });
    resumed.remove(0).and(result)
}

pub(super) fn a_tomcat_that_is_cut_off_serves_nothing_old(site: &mut Site) -> Result<()> {
    let mut writes = log_in_everywhere(site, "quin")?;
    let mut leaves = log_in_everywhere(site, "rae")?;

    let cluster = &site.cluster;
    cluster.cut_off(VICTIM)?;
    writes.expect(0, "set?k=user&v=quy", "quin")?;
    leaves.clone().expect(0, "logout", "null")?;
    let mut arrives = site.log_in(0, "sam")?;
    for browser in [&mut writes, &mut leaves, &mut arrives] {
        expect_unavailable(&browser.get(VICTIM, USER)?)?;
    }
    expect_unavailable(&site.browser("shop").get(VICTIM, "login?user=tia")?)?;

    cluster.heal_network()?;
    for node in 0..NODES {
        for (browser, user) in [(&writes, "quy"), (&leaves, GUEST), (&arrives, "sam")] {
            wait_for_user(browser, node, user)?;
        }
    }
    cluster.wait_for_full_copies()
}

pub(super) fn sessions_survive_a_full_stop_only_with_persistence(site: &mut Site) -> Result<()> {
    let mut unsaved = site.log_in(0, "uma")?;
    let folder = site.cluster.path("logs").display().to_string();
    for node in 0..NODES {
        site.cluster.set_variables(node, [(LOG_FOLDER, folder.clone())]);
    }
    restart_all_nodes(site)?;
    unsaved.expect_everywhere(USER, GUEST)?;

    // Only the first Tomcat has copies of these sessions, so the others depend on the logs.
    let mut writes = site.log_in(0, "val")?;
    writes.expect(0, "set?k=user&v=vic", "val")?;
    let mut leaves = site.log_in(0, "wes")?;
    leaves.clone().expect(0, "logout", "null")?;
    restart_all_nodes(site)?;
    site.cluster.remove_variable(LOG_FOLDER);
    writes.expect_everywhere(USER, "vic")?;
    leaves.expect_everywhere(USER, GUEST)
}

fn restart_all_nodes(site: &mut Site) -> Result<()> {
    let killed = site.cluster.terminate(&Vec::from_iter(0..NODES), TIMEOUT)?;
    ensure!(killed.is_empty(), "nodes do not stop: {killed:?}");
    start_founders(&mut site.cluster, NODES)
}

/// Returns once each Tomcat has served the new session.
fn log_in_everywhere(site: &Site, user: &str) -> Result<Browser> {
    let browser = site.log_in(0, user)?;
    for node in 0..NODES {
        wait_for_user(&browser, node, user)?;
    }
    Ok(browser)
}

/// Until a Tomcat names the `current` user, it may only answer 503.
fn wait_for_user(browser: &Browser, node: usize, current: &str) -> Result<()> {
    let poll = || match browser.clone().get(node, USER) {
        Ok(page) if page.status == 503 => None,
        answer => Some(answer),
    };
    let page = wait_for(&format!("Tomcat {node} answers {current:?}"), poll)??;
    ensure!(page.status == 200 && page.body == current, "Tomcat {node}, for {current:?}: {page:?}");
    Ok(())
}
