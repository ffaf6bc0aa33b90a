//! Users stay signed in on two devices, and sign out on one or on both while a node is away. No
//! device may be signed out without a cause, and none may sign itself in again (promise P12).

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar};
use test_support::wait::in_background;

use crate::choices::SECOND;
use crate::cluster::{Cluster, End, HEALS_WITHIN};

/// Four for each action and node.
const USERS: usize = 36;

/// Longer than nodes need to remove a member.
const FAULT_TIME: Duration = Duration::from_secs(12);

const SERVED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Clone)]
struct Device {
    /// After a logout, the cookies from before it.
    jar: CookieJar,
    is_signed_in: bool,
}

pub(super) fn during_a_crash(cluster: &Cluster) -> Result<()> {
    let users = sign_in(cluster)?;
    let node = cluster.any_running();
    cluster.end(&[node], End::Sigkill)?;
    let devices = all_act(cluster, &users)?;
    cluster.start(node)?;
    check(cluster, devices)
}

pub(super) fn during_a_cut(cluster: &Cluster) -> Result<()> {
    let users = sign_in(cluster)?;
    cluster.partition(&[cluster.any_running()]);
    let devices = all_act(cluster, &users)?;
    cluster.partition(&[]);
    check(cluster, devices)
}

fn sign_in(cluster: &Cluster) -> Result<Vec<[Device; 2]>> {
    cluster.set("cluster.return_within", "2m");
    cluster.form(3)?;
    let mut users = Vec::new();
    for user in 0..USERS {
        let path = format!("/remember?user=u{user}");
        let first = request(cluster, &CookieJar::default(), user, &path)?;
        let second = request(cluster, &CookieJar::default(), user + 1, &path)?;
        users.push([first, second].map(|jar| Device { jar, is_signed_in: true }));
    }
    sleep(SECOND);
    Ok(users)
}

fn all_act(cluster: &Cluster, users: &[[Device; 2]]) -> Result<Vec<Device>> {
    let (acted, ()) = in_background(
        USERS,
        |user, _| act(cluster, user, users[user].clone()),
        || sleep(FAULT_TIME),
    );
    Ok(acted.into_iter().collect::<Result<Vec<_>>>()?.concat())
}

/// A user restarts both browsers, signs out on one device, or signs out everywhere.
fn act(cluster: &Cluster, user: usize, mut devices: [Device; 2]) -> Result<[Device; 2]> {
    let node = user / 3;
    sleep(FAULT_TIME * (user / 9) as u32 / 4);
    match user % 3 {
        0 => {
            for device in &mut devices {
                device.jar.close_browser();
                device.jar = request(cluster, &device.jar, node, "/count")?;
            }
        }
        1 => {
            request(cluster, &devices[0].jar, node, "/logout")?;
            devices[0].is_signed_in = false;
        }
        _ => {
            request(cluster, &CookieJar::default(), node, &format!("/logout-user?user=u{user}"))?;
            for device in &mut devices {
                device.is_signed_in = false;
            }
        }
    }
    Ok(devices)
}

/// Asks the running nodes in turn until one serves the request. Returns the cookies afterwards.
fn request(cluster: &Cluster, jar: &CookieJar, mut turn: usize, path: &str) -> Result<CookieJar> {
    let nodes = cluster.running();
    let mut client = Client::with_jar(jar.clone());
    let began = Instant::now();
    loop {
        let response = cluster.get(&mut client, nodes[turn % nodes.len()], path)?;
        if response.status == 200 {
            return Ok(client.jar);
        }
        ensure!(response.status == 503 && began.elapsed() < SERVED_WITHIN, "{path}: {response:?}");
        turn += 1;
        sleep(SECOND / 5);
    }
}

/// Asks every node for every device: with all cookies, and with only the refresh token.
fn check(cluster: &Cluster, devices: Vec<Device>) -> Result<()> {
    cluster.await_health(HEALS_WITHIN)?;
    for (number, mut device) in devices.into_iter().enumerate() {
        let expected = if device.is_signed_in { 200 } else { 401 };
        for is_closed in [false, true] {
            for node in 0..3 {
                let mut client = Client::with_jar(device.jar.clone());
                if is_closed {
                    client.jar.close_browser();
                }
                let status = cluster.get(&mut client, node, "/count")?.status;
                ensure!(status == expected, "u{} gets {status}, not {expected}", number / 2);
                if device.is_signed_in {
                    device.jar = client.jar;
                }
            }
        }
    }
    Ok(())
}
