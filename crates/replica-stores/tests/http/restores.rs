//! Sessions that return from a log after their users were treated as signed out (promise P15).

use std::fs;
use std::path::Path;
use std::time::Duration;

use replica::{Config, Replica, Status};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::scripted::{Jar, Setup};
use crate::sites::{LOGIN, sites, store};

pub(crate) async fn start(name: &str, seeds: &[String], folder: &Path) -> Replica {
    let secret = "5f1c9e0a7b3d48e2a6c4f09b1d7e3a85c2b6490fe8d1a73c5b9e04f6a2d8c713";
    let toml = format!(
        "node = {{ name = '{name}', listen = '127.0.0.1:0' }}
         cluster = {{ secret = '{secret}', seeds = {seeds:?}, return_within = '2s' }}
         persistence.dir = '.'"
    );
    Box::pin(Replica::start(Config::from_toml(&toml, folder).unwrap())).await.unwrap()
}

async fn until(node: &Replica, holds: impl Fn(Status) -> bool) {
    let poll = async {
        while !(node.health().is_ready() && holds(node.status())) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(Duration::from_secs(60), poll).await.is_ok(), "{:?}", node.status());
}

#[tokio::test]
async fn a_logout_holds_although_its_session_is_set_aside() {
    let folder = TempDir::new().unwrap();
    let first = start("n1", &[], folder.path()).await;
    let mut browsers = Vec::new();
    for site in sites(&store(&first), &Setup::new(None)).await {
        browsers.push([Jar::after(&site, LOGIN).await, Jar::after(&site, LOGIN).await]);
    }
    let _second = start("n2", &[first.local_addr().to_string()], folder.path()).await;
    // The log has this view, and all writes before it.
    until(&first, |status| status.members.len() == 2 && !status.is_in_transition).await;
    let crashed = TempDir::new().unwrap();
    fs::create_dir(crashed.path().join("n1")).unwrap();
    let log = "n1/sessions.log";
    fs::copy(folder.path().join(log), crashed.path().join(log)).unwrap();

    let node = start("n1", &[], crashed.path()).await;
    until(&node, |status| status.health.contains("the session logs of n2 are missing")).await;
    let sites = sites(&store(&node), &Setup::new(None)).await;
    for (site, [leaves, _]) in sites.iter().zip(&browsers) {
        leaves.clone().ok(site, "/get:user/end").await;
    }
    node.restore_without_missing_logs().await.unwrap();
    until(&node, |status| status.restore.is_none()).await;
    for (site, [mut leaves, mut stays]) in sites.iter().zip(browsers) {
        assert_eq!(stays.ok(site, "/get:user").await, "ada");
        assert_eq!(leaves.ok(site, "/get:user").await, "-");
    }
}
