//! The scenario that draws its cluster and its faults.
//!
//! A storm has a few rounds. Each has one event, such as a cut or a crash, under conditions such as
//! a bad network. Then the cluster must heal, and every answer must have kept the promises.

mod conditions;
mod events;
mod full_stop;
mod readers;
mod relay;
mod round;
mod watch;

use anyhow::Result;

use crate::choices::one_of;
use crate::cluster::{Cluster, HEALS_WITHIN, Mode};
use crate::users::Users;
use crate::withdrawals;
use conditions::Conditions;
use round::Round;

const ROUNDS: usize = 2;

/// Users who sign in before each round.
const USERS: usize = 12;

/// What a seed decides once.
#[derive(Clone, Copy, Debug, Default)]
struct Setup {
    nodes: usize,
    /// How many nodes may crash at once without a loss (promise P2).
    crashes_max: usize,
    has_logs: bool,
    has_dns: bool,
    is_memory_full: bool,
}

impl Setup {
    fn draw(cluster: &Cluster) -> Self {
        let nodes = one_of([3, 3, 3, 4, 4, 5]);
        let backups = if cluster.mode == Mode::AllToAll { nodes - 1 } else { one_of([1, 1, 2]) };
        let (ack, crashes_max) = one_of([
            ("one", 1),
            ("one", 1),
            ("quorum", usize::div_ceil(backups, 2)),
            ("all", backups),
        ]);
        let setup = Self {
            nodes,
            crashes_max,
            has_logs: fastrand::bool(),
            has_dns: fastrand::bool(),
            is_memory_full: fastrand::u8(..25) == 0,
        };
        tracing::info!("{setup:?}, {backups} backups, ack {ack}");
        cluster.set("replication.ack", ack);
        cluster.set("limits.memory", "16MiB");
        if cluster.mode == Mode::PrimaryBackup {
            cluster.set("replication.backups", backups);
        }
        if setup.has_logs {
            cluster.keep_logs();
        }
        if !setup.has_dns {
            cluster.set_seeds(0..nodes);
        }
        setup
    }
}

pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    let setup = Setup::draw(cluster);
    cluster.form(setup.nodes)?;
    let mut users = Users::default();
    for number in 1..=ROUNDS {
        users.sign_in(cluster, &cluster.running(), USERS)?;
        // The last round only: afterwards every catch-up moves megabytes.
        if setup.is_memory_full && number == ROUNDS {
            conditions::fill_memory(cluster)?;
        }
        let losses = users.losses();
        let mut round = Round::new(cluster, setup, &mut users);
        let (healed, readers) = readers::read_during(cluster, || {
            withdrawals::watch(cluster, || {
                one_of(events::ALL)(&mut round, &Conditions::draw(setup))?;
                cluster.await_health(HEALS_WITHIN)
            })
        });
        healed?;
        if users.losses() == losses {
            readers?;
        }
        users.check(cluster)?;
    }
    Ok(())
}

/// One round on a running cluster, with this event and no other fault.
pub(crate) fn under_load(
    cluster: &Cluster,
    event: impl FnOnce(&mut Round<'_>) -> Result<()>,
) -> Result<()> {
    let setup = Setup { nodes: cluster.running().len(), ..Setup::default() };
    Round::new(cluster, setup, &mut Users::default()).under_load(&Conditions::default(), event)
}
