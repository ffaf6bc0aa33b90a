//! Tests on nodes in containers, each with its own address. `compose.yaml` in this package defines
//! the services, and `compose.scale.yaml` one service with identical replicas. `scenario` has the
//! tests that need no containers.
//!
//! ```text
//!  clients ──► 127.0.0.1:PORT ══ front ══► n1 … n5 ══ cluster ══ QUIC between the nodes
//!                                balancer             a node can be disconnected from this network
//! ```

mod containers;
mod down_up;
mod engine;
mod image;
mod install;
mod login;
mod node_dockerfile;
mod recipe;
mod scale;
mod scaled_service;
mod scope;
mod sidecar;
mod split;

use std::time::Instant;

use anyhow::Result;
use clap::ValueEnum;

pub use containers::Containers;
pub use engine::Engine;
pub use image::{BuildFolders, build_image};
pub use install::InstallOptions;

use crate::cluster::node_name;
use crate::scenario::{LoadTest, Role, ScenarioReport, ScenarioRun, change_mode, restart_each};
use containers::NODES_MAX;

/// Nodes that form the cluster, as the configuration says.
const FOUNDERS: usize = 3;

/// The comments are the help of `cargo x compose`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ContainerScenario {
    /// A client logs in on one node and uses its session on all; the node is killed, and the
    /// session survives
    Login,
    /// One service with a secret and no volume is scaled from 3 to 5, 1 and 3 containers; nobody is
    /// signed out
    Scale,
    /// All containers are removed and created again with their volumes; nobody is signed out, and no
    /// logout is undone
    DownUp,
    /// The leader is killed, then another node; each is removed, and returns
    Kill,
    /// The leader is disconnected from the other nodes until it is removed, and returns
    Cut,
    /// One of three nodes is cut off from the others for three minutes, while HAProxy still reaches
    /// it; at most 5 % of the users are signed out, and at most 4 % of the requests fail
    Split,
    /// Each node is stopped, which drains it, and started again
    Drain,
    /// An operator changes the mode, and changes it back
    ModeChange,
    /// The files of configs/docker build the program of the README, which runs behind HAProxy; users
    /// stay signed in from 3 to 5 to 3 containers, and over a deploy, a crash of all, and down and up.
    /// The service finds the package's library.toml in the image
    Recipe,
    /// The archive, the wheel and the image of `cargo x dist` are installed, and serve sessions
    Install,
    /// configs/node.Dockerfile builds the image of configs/sidecar/socket.yaml; sessions survive
    /// restarts of applications and nodes, a deploy, a crash of all, and down and up
    SidecarSocket,
    /// The same with configs/sidecar/tcp.yaml
    SidecarTcp,
}

impl ContainerScenario {
    /// The name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// False if it runs files for users, which bring their own images.
    pub const fn needs_test_image(self) -> bool {
        !matches!(self, Self::Recipe) && self.depends_on_mode()
    }

    /// False if a run in one mode shows everything.
    pub const fn depends_on_mode(self) -> bool {
        !matches!(self, Self::Install | Self::SidecarSocket | Self::SidecarTcp)
    }

    pub fn run(
        self,
        run: &ScenarioRun<'_>,
        engine: &Engine,
        folders: &BuildFolders,
        options: &InstallOptions,
    ) -> Result<ScenarioReport> {
        let prepare = || Containers::new(engine, folders, run.program, run.settings.mode, None);
        let start = |nodes| {
            let mut containers = prepare()?;
            containers.create(nodes, &["balancer"])?;
            anyhow::Ok(containers)
        };
        match self {
            Self::Login => login::login(run, &mut start(FOUNDERS)?),
            Self::Scale => scale::scale(run, engine, folders),
            Self::Recipe => recipe::operate(run, engine, folders),
            Self::Install => install::install(run, engine, folders, options),
            Self::SidecarSocket => sidecar::restart(run, engine, folders, &sidecar::SOCKET),
            Self::SidecarTcp => sidecar::restart(run, engine, folders, &sidecar::TCP),
            Self::DownUp => down_up::down_up(run, &mut start(FOUNDERS)?),
            Self::Kill => run.under_load(&mut start(NODES_MAX)?, None, kill),
            Self::Cut => run.under_load(&mut start(NODES_MAX)?, None, cut),
            Self::Split => {
                let mut containers = prepare()?;
                containers.use_defaults(run.program)?;
                containers.create(FOUNDERS, &[])?;
                split::split(run, &mut containers)
            }
            Self::Drain => run
                .under_load(&mut start(FOUNDERS)?, None, |test| restart_each(test, LoadTest::stop)),
            Self::ModeChange => run.under_load(&mut start(FOUNDERS)?, None, |test| {
                for mode in [run.settings.mode.other(), run.settings.mode] {
                    change_mode(test, mode, 1)?;
                    test.wait_for_requests()?;
                }
                Ok(())
            }),
        }
    }
}

/// The names of all projects that this process creates begin with this.
pub fn project_prefix() -> String {
    format!("replica-test-{}-", std::process::id())
}

fn new_project_name() -> String {
    format!("{}{:04x}", project_prefix(), fastrand::u16(..))
}

fn kill(test: &mut LoadTest<'_, Containers<'_>>) -> Result<()> {
    for role in [Role::Leader, Role::NonVoter] {
        let node = test.node_with(role)?;
        test.kill_and_recover(node)?;
        test.start(node)?;
        test.wait_for_full_copies(Instant::now())?;
    }
    Ok(())
}

fn cut(test: &mut LoadTest<'_, Containers<'_>>) -> Result<()> {
    let (node, since) = (test.node_with(Role::Leader)?, Instant::now());
    test.step(&format!("disconnecting {}", node_name(node)));
    // Until the node is removed, the others cannot read what only it has.
    test.begin_disruption(0..NODES_MAX);
    test.cluster.disconnect(node)?;
    test.wait_for_full_copies(since)?;
    test.wait_for_requests()?;
    test.step(&format!("connecting {}", node_name(node)));
    test.cluster.connect(node)?;
    test.wait_for_full_copies(Instant::now())?;
    test.end_disruption();
    test.wait_for_requests()
}
