//! Tries the cookies of ended sessions on every node, all through a restore.
//!
//! The history cannot show a logout that a log undoes for a moment: it excuses nodes that may be
//! apart. And the users are only checked once the cluster has healed.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar};
use test_support::program::node_name;

use crate::choices::SECOND;
use crate::cluster::Cluster;

#[derive(Default)]
pub(super) struct Watch {
    ended: OnceLock<Vec<(String, CookieJar)>>,
    is_over: AtomicBool,
}

impl Watch {
    /// Fails if a node serves a watched session while `act` runs.
    pub(super) fn during(cluster: &Cluster, act: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let watch = &Self::default();
        scope(|scope| {
            let spawn = |node| scope.spawn(move || watch.ask(cluster, node));
            let threads = Vec::from_iter((0..cluster.node_count()).map(spawn));
            let result = act(watch);
            watch.is_over.store(true, Relaxed);
            threads.into_iter().try_for_each(|it| it.join().expect("a request does not panic"))?;
            result
        })
    }

    /// Begins to ask for the sessions of these users.
    pub(super) fn begin(&self, ended: Vec<(String, CookieJar)>) {
        assert!(self.ended.set(ended).is_ok(), "a watch begins once");
    }

    fn ask(&self, cluster: &Cluster, node: usize) -> Result<()> {
        for turn in (0..).take_while(|_| !self.is_over.load(Relaxed)) {
            sleep(SECOND / 10);
            let Some(ended) = self.ended.get().filter(|it| !it.is_empty()) else { continue };
            let (user, jar) = &ended[turn % ended.len()];
            let response = cluster.get(&mut Client::with_jar(jar.clone()), node, "/count");
            let is_served = response.is_ok_and(|response| response.status == 200);
            let now = virtual_os::now();
            ensure!(!is_served, "at {now:.3?}, {} serves the old id of {user}", node_name(node));
        }
        Ok(())
    }
}
