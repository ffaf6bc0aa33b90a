//! Users stay signed in on two devices, and sign out on one or on all of them, while a node is down
//! or cut off. Afterwards no device may be signed out without a cause, and none may sign itself in
//! again.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::untouched_sessions::in_parallel;
use super::{ScenarioReport, ScenarioRun};
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes as _, node_name};
use crate::proxy::links_between;
use crate::wait::run_for;

const NODES: usize = 3;

const USERS: usize = 300;

/// Some node must serve a request within this time.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// A node is killed, and started again.
    Crash,
    /// A node is cut off until it is removed, and returns. Users are on both sides.
    Cut,
}

/// What a user does during the fault.
#[derive(Debug, Clone, Copy)]
enum Action {
    /// Closes both browsers and opens them again.
    Return,
    /// Signs out on the first device.
    SignOut,
    /// Signs out on all devices.
    SignOutEverywhere,
}

impl Action {
    const fn of(user: usize) -> Self {
        match user % 3 {
            0 => Self::Return,
            1 => Self::SignOut,
            _ => Self::SignOutEverywhere,
        }
    }

    /// Which devices are signed in afterwards.
    const fn stays_signed_in(self) -> [bool; 2] {
        match self {
            Self::Return => [true, true],
            Self::SignOut => [false, true],
            Self::SignOutEverywhere => [false, false],
        }
    }
}

pub(super) fn stay_signed_in(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    for fault in [Fault::Crash, Fault::Cut] {
        let mut cluster = run.start_behind_proxy(NODES, &[])?;
        run.status.step("users sign in on two devices");
        let nodes: Vec<SocketAddr> = (0..NODES).map(|node| cluster.http(node)).collect();
        let devices = in_parallel(USERS, |user, _| {
            let path = format!("/remember?user=u{user}");
            [0, 1].map(|device| {
                let mut client = Client::new();
                request(&mut client, &nodes, user + device, &path).map(|_| client.jar)
            })
        });
        let devices: Vec<[CookieJar; 2]> = devices
            .into_iter()
            .map(|[first, second]| Ok([first?, second?]))
            .collect::<Result<_>>()?;
        cluster.wait_until_converged()?;
        report.sessions += 2 * USERS as u64;

        let victim = NODES - 1;
        run.status.step(&format!("{fault:?} of {}", node_name(victim)));
        let links = links_between(&[victim], &[0, 1]);
        match fault {
            Fault::Crash => cluster.kill(victim)?,
            Fault::Cut => cluster.proxy()?.cut(&links),
        }
        let asked = if matches!(fault, Fault::Crash) { &nodes[..victim] } else { &nodes };
        let since = Instant::now();
        let devices = act(asked, &devices)?;
        report.writes += USERS as u64;
        run_for(run.settings.fault.saturating_sub(since.elapsed()));
        match fault {
            Fault::Crash => cluster.start_node(victim)?,
            Fault::Cut => cluster.proxy()?.reconnect(&links),
        }
        let since = Instant::now();
        cluster.wait_for_full_copies()?;
        cluster.wait_until_converged()?;
        report.recovery = report.recovery.max(since.elapsed());
        run.status.step("checking every device on every node");
        check(&cluster, &devices, fault, &mut report);
    }
    Ok(report)
}

/// Each user acts on one node, and returns with the cookies after that.
fn act(nodes: &[SocketAddr], devices: &[[CookieJar; 2]]) -> Result<Vec<[CookieJar; 2]>> {
    let acted = in_parallel(USERS, |user, _| {
        let [mut first, mut second] = devices[user].clone().map(Client::with_jar);
        match Action::of(user) {
            Action::Return => {
                for client in [&mut first, &mut second] {
                    client.jar.close_browser();
                    request(client, nodes, user, "/count")?;
                }
            }
            Action::SignOut => {
                request(&mut first, nodes, user, "/logout")?;
                // Simulate cookies that were stolen before the logout.
                first.jar = devices[user][0].clone();
            }
            Action::SignOutEverywhere => {
                let path = format!("/logout-user?user=u{user}");
                request(&mut Client::new(), nodes, user, &path)?;
            }
        }
        Ok([first.jar, second.jar])
    });
    acted.into_iter().collect()
}

/// Sends a request to the node with this number, modulo the number of nodes. While a node cannot
/// serve it, the next one is asked, as behind a balancer.
fn request(client: &mut Client, nodes: &[SocketAddr], first: usize, path: &str) -> Result<()> {
    let since = Instant::now();
    for node in first.. {
        let node = node % nodes.len();
        match client.get(nodes[node], path) {
            Ok(response) if response.status == 200 => return Ok(()),
            Ok(response) if response.status == 503 && since.elapsed() < TIMEOUT => {}
            other => bail!("{path} on {}: {other:?}", node_name(node)),
        }
        std::thread::sleep(PAUSE);
    }
    unreachable!("the range is unbounded")
}

/// Asks every node for every device, with all cookies and as after a restart of the browser.
fn check(cluster: &Cluster, devices: &[[CookieJar; 2]], fault: Fault, report: &mut ScenarioReport) {
    let found = in_parallel(devices.len(), |user, _| {
        let mut found = Vec::new();
        let expected = Action::of(user).stays_signed_in();
        for ((device, jar), is_signed_in) in devices[user].iter().enumerate().zip(expected) {
            let mut client = Client::with_jar(jar.clone());
            for (is_closed, node) in [false, true]
                .into_iter()
                .flat_map(|is_closed| (0..NODES).map(move |node| (is_closed, node)))
            {
                if !is_signed_in {
                    // Replay the stolen cookies.
                    client.jar = jar.clone();
                }
                if is_closed {
                    client.jar.close_browser();
                }
                let status = client.get(cluster.http(node), "/count").map(|r| r.status);
                if status != Ok(if is_signed_in { 200 } else { 401 }) {
                    let action = Action::of(user);
                    let what = format!(
                        "{fault:?}, {action:?}: device {device} of u{user} on {} gets {status:?}",
                        node_name(node)
                    );
                    found.push((is_signed_in, what));
                }
            }
        }
        found
    });
    for (is_signed_in, what) in found.into_iter().flatten() {
        *(if is_signed_in { &mut report.lost } else { &mut report.stale }) += 1;
        if report.problems.len() < 10 {
            report.fail(what);
        }
    }
}
