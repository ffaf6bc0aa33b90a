//! Runs the recipes in `configs/`. `cargo x recipes` installs the programs that they need.

mod balancers;
mod behind;
mod dashboard;
mod event_stream;
mod forwarding;
mod kubernetes;
mod routes;
mod sidecars;

use std::path::{Path, PathBuf};

use anyhow::Result;

pub use balancers::{Balancing, ROUTE_COOKIE, start_haproxy};
pub(super) use balancers::{HAPROXY, NGINX, rolling_restarts};
pub(super) use dashboard::dashboard;
pub(super) use event_stream::check_event_stream;
pub(super) use forwarding::check_forwarding;
pub(super) use kubernetes::{bad_deploys, helm, manifests};
pub(super) use sidecars::haproxy_with_sidecars;

use super::ScenarioRun;
use crate::cluster::{Cluster, Credentials, Setup};
use crate::system_faults::Dns;

/// A file or folder in `configs/`.
pub(crate) fn recipe(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../configs").join(name)
}

/// Nodes with a secret, one DNS name as their seed, and the default time to drain.
fn prepare(run: &ScenarioRun<'_>, nodes: usize) -> Result<(Cluster, Dns)> {
    let setup = Setup { credentials: Credentials::Secret, has_one_port: true, ..Setup::default() };
    let mut cluster = run.prepare(nodes, setup)?;
    cluster.remove_variable("REPLICA__NODE__DRAIN_GRACE");
    let dns = Dns::prepare(&mut cluster)?;
    Ok((cluster, dns))
}
