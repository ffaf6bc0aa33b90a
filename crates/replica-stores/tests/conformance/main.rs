//! Races between requests of one browser, through each way to use a replica.

#![expect(clippy::unwrap_used, reason = "a failure in a helper fails the test")]

mod apps;

use std::time::Duration;

use replica::Replica;
use replica::testing::cluster;
use replica_stores::ReplicaStore;
use session_conformance::{App, session_conformance};

/// Longer than any session lives.
const MONTHS: Duration = Duration::from_secs(60 * 86_400);

/// Moves the clocks of all nodes.
fn expire(nodes: Vec<Replica>) -> impl Fn() {
    move || nodes.iter().for_each(|node| node.advance_clock(MONTHS))
}

fn stores(nodes: &[Replica]) -> Vec<ReplicaStore> {
    nodes.iter().map(ReplicaStore::new).collect()
}

async fn layer(nodes: Vec<Replica>) -> impl App {
    apps::layer_app(&nodes.clone(), expire(nodes))
}

async fn tower_sessions(nodes: Vec<Replica>) -> impl App {
    apps::tower_app(stores(&nodes), expire(nodes))
}

async fn actix_session(nodes: Vec<Replica>) -> impl App {
    apps::actix_app(stores(&nodes), expire(nodes)).await
}

/// The tests of one application, on one node and on two.
macro_rules! on_one_and_two_nodes {
    ($($app:ident)*) => {$(
        mod $app {
            use super::{Replica, cluster, session_conformance};

            mod one_node {
                use super::*;
                session_conformance!(async { super::super::$app(vec![Replica::local().await.unwrap()]).await });
            }

            mod two_nodes {
                use super::*;
                session_conformance!(async { super::super::$app(cluster::<2>().await.unwrap().into()).await });
            }
        }
    )*};
}

on_one_and_two_nodes!(layer tower_sessions actix_session);
