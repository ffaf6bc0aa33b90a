//! Nodes without names that keep their session logs on one volume, as the recipe for Compose does.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{Process, Signal};
use test_support::wait::{wait_for, wait_until};

use super::secret::{new_secret, node, with_log};
use super::support::{exit_code, start, wait_until_ready};

fn node_on(volume: &Path, secret: &str, seed: SocketAddr, listen: SocketAddr) -> Command {
    let mut command = node(secret, &[seed], listen);
    with_log(&mut command, volume).env("REPLICA__NODE__DRAIN_GRACE", "0s");
    command
}

#[test]
fn a_crash_after_scaling_down_signs_nobody_out() {
    for mode in ["all-to-all", "primary-backup"] {
        let (volume, secret) = (tempfile::tempdir().unwrap(), new_secret());
        let addresses = free_udp_ports(2).unwrap();
        let mut staying = node_on(volume.path(), &secret, addresses[0], addresses[0]);
        let mut leaving = node_on(volume.path(), &secret, addresses[0], addresses[1]);
        let (mut survivor, survivor_http) = start(staying.env("REPLICA__REPLICATION__MODE", mode));
        let (mut leaver, http) = start(leaving.env("REPLICA__REPLICATION__MODE", mode));
        let mut ada = Client::logged_in(http, "ada").unwrap();
        // A second login ends a session, so all nodes sync their logs before they answer.
        ada.get_ok(http, "/login?user=ada").unwrap();
        leaver.signal(Signal::TERM).unwrap();
        assert_eq!(exit_code(&mut leaver), Some(0), "{}", leaver.errors());
        wait_until("the survivor is the only member", || {
            let metrics = Client::new().get(survivor_http, "/metrics");
            metrics.is_ok_and(|response| response.body.contains("\nreplica_members 1\n"))
        })
        .unwrap();
        survivor.kill().unwrap();

        let (restarted, http) = start(&mut staying);
        let waited = wait_until("ada is signed in", || ada.get_ok(http, "/count").is_ok());
        assert!(waited.is_ok(), "{mode}: {}", restarted.errors());
    }
}

/// As when `replicas` goes from 5 to 3 together with a deploy, and later back to 5.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn fewer_nodes_after_a_stop_of_all_sign_nobody_out_and_undo_no_logout() {
    for (mode, signal) in [("all-to-all", Signal::TERM), ("primary-backup", Signal::KILL)] {
        let (volume, secret) = (tempfile::tempdir().unwrap(), new_secret());
        let addresses = free_udp_ports(5).unwrap();
        let start_nodes = |count: usize| {
            let spawn = |listen: &SocketAddr| {
                let mut command = node(&secret, &addresses[..count], *listen);
                with_log(&mut command, volume.path()).env("REPLICA__NODE__DRAIN_GRACE", "0s");
                Process::start(command.env("REPLICA__REPLICATION__MODE", mode)).unwrap()
            };
            let nodes: Vec<Process> = addresses[..count].iter().map(spawn).collect();
            let http: Vec<SocketAddr> = nodes.iter().map(wait_until_ready).collect();
            (nodes, http)
        };
        let stop = |nodes: Vec<Process>| {
            nodes.iter().for_each(|node| node.signal(signal).unwrap());
            for mut node in nodes {
                exit_code(&mut node);
            }
        };

        let (nodes, http) = start_nodes(5);
        let sign_in = |number: usize| {
            let (http, user) = (http[number % 5], format!("user{number}"));
            let mut browser = Client::logged_in(http, &user).unwrap();
            // A second login ends a session, so the owners sync their logs before they answer.
            browser.get_ok(http, &format!("/login?user={user}")).unwrap();
            browser
        };
        let mut users: Vec<Client> = (0..40).map(sign_in).collect();
        let mut ended = sign_out(users.split_off(30), http[0]);
        stop(nodes);

        for count in [3, 5] {
            let (nodes, http) = start_nodes(count);
            for (browsers, expected) in [(&mut users, 200), (&mut ended, 401)] {
                for (number, browser) in browsers.iter_mut().enumerate() {
                    let jar = browser.jar.clone();
                    let status = wait_for("the session is available", || {
                        let response = browser.get(http[number % count], "/count").ok()?;
                        (response.status != 503).then_some(response.status)
                    });
                    assert_eq!(status.ok(), Some(expected), "{mode}: {}", nodes[0].errors());
                    browser.jar = jar;
                }
            }
            // The folders that no node has taken still have these sessions.
            ended.extend(sign_out(users.split_off(users.len() - 10), http[0]));
            stop(nodes);
        }
    }
}

/// Returns browsers that still have the cookies.
fn sign_out(mut browsers: Vec<Client>, http: SocketAddr) -> Vec<Client> {
    for browser in &mut browsers {
        let jar = browser.jar.clone();
        browser.get_ok(http, "/logout").unwrap();
        browser.jar = jar;
    }
    browsers
}

/// Root may enter any folder, so a link to itself stands in for the folder of another user.
#[test]
fn a_folder_that_cannot_be_opened_is_named_and_one_that_is_in_use_is_not() {
    let (volume, secret) = (tempfile::tempdir().unwrap(), new_secret());
    let addresses = free_udp_ports(2).unwrap();
    let _first = start(&mut node_on(volume.path(), &secret, addresses[0], addresses[0]));
    let broken = volume.path().join("broken");
    fs::create_dir(&broken).unwrap();
    symlink("lock", broken.join("lock")).unwrap();
    fs::write(volume.path().join("notes"), "no folder").unwrap();

    let second =
        Process::start(&mut node_on(volume.path(), &secret, addresses[0], addresses[1])).unwrap();
    second.wait_for_error("this node is a member").unwrap();
    let errors = second.errors();
    assert!(errors.contains(&format!("cannot open {broken:?}")), "{errors}");
    assert_eq!(errors.matches("cannot open").count(), 1, "{errors}");
}
