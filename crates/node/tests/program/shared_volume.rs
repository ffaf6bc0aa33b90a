//! Nodes without names that keep their session logs on one volume, as the recipe for Compose does.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{Process, Signal};
use test_support::wait::wait_until;

use super::secret::{new_secret, node};
use super::support::{exit_code, start};

fn node_on(volume: &Path, secret: &str, seed: SocketAddr, listen: SocketAddr) -> Command {
    let mut command = node(secret, &[seed], listen);
    command.env("REPLICA__PERSISTENCE__DIR", volume).env("REPLICA__NODE__DRAIN_GRACE", "0s");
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
