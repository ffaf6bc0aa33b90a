//! The stores that are measured side by side: our nodes, those of another build, and Redis.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use processes::cluster::Cluster;
use processes::node_program::NodeProgram;
use processes::process::Process;
use processes::resp::{RespClient, encode};
use processes::scenario::Mode;

use super::{CLIENTS, KEYS, Settings, rate, start_cluster};
use crate::relay;
use crate::servers::{NODES, start_redis};

pub(super) const NEAR: Duration = Duration::from_millis(1);
pub(super) const FAR: Duration = Duration::from_millis(10);

/// Encodes the commands that a client sends for the key with this number.
pub(super) type Request = fn(usize) -> Vec<Vec<u8>>;

/// A store whose figures make one column.
pub(super) enum Store {
    /// The nodes of the second cluster can be put at a distance.
    Nodes([(Cluster, Vec<SocketAddr>); 2]),
    /// With the addresses at which it is [`NEAR`] and [`FAR`].
    Redis(Vec<Process>, [SocketAddr; 3]),
}

impl Store {
    /// The port, the baseline if there is one, and Redis, each with its title.
    pub(super) fn all(settings: &Settings) -> Result<Vec<(&'static str, Self)>> {
        let mut stores = vec![("the port", Self::nodes(&NodeProgram::this()?, settings.mode)?)];
        if let Some(baseline) = &settings.baseline {
            stores.push(("the baseline", Self::nodes(&NodeProgram::at(baseline), settings.mode)?));
        }
        stores.push(("one Redis", Self::redis()?));
        Ok(stores)
    }

    fn nodes(program: &NodeProgram, mode: Mode) -> Result<Self> {
        Ok(Self::Nodes([
            start_cluster(program, mode, None)?,
            start_cluster(program, mode, Some(0))?,
        ]))
    }

    fn redis() -> Result<Self> {
        let (processes, addresses) = start_redis(1)?;
        let [near, far] = [NEAR, FAR].map(|round_trip| relay::start(addresses[0], round_trip / 2));
        Ok(Self::Redis(processes, [addresses[0], near?, far?]))
    }

    /// Where clients connect, with this round trip.
    pub(super) fn at(&self, round_trip: Duration) -> Result<Vec<SocketAddr>> {
        match self {
            Self::Nodes([_, (cluster, ports)]) => {
                cluster.delay_all_links(round_trip / 2)?;
                Ok(ports.clone())
            }
            Self::Redis(_, [_, near, far]) => {
                Ok(vec![if round_trip == NEAR { *near } else { *far }])
            }
        }
    }

    /// Where clients connect without a delay.
    pub(super) fn addresses(&self) -> &[SocketAddr] {
        match self {
            Self::Nodes([(_, ports), _]) => ports,
            Self::Redis(_, addresses) => &addresses[..1],
        }
    }

    /// The seconds that all servers spend on one request, for a random key.
    pub(super) fn processor_time(
        &self,
        length: Duration,
        pipeline: usize,
        request: Request,
    ) -> Result<f64> {
        let servers: Vec<&Process> = match self {
            Self::Nodes([(cluster, _), _]) => {
                (0..NODES).map(|node| cluster.process(node)).collect::<Result<_>>()?
            }
            Self::Redis(processes, _) => processes.iter().collect(),
        };
        let addresses = self.addresses();
        let spent = || servers.iter().map(|server| server.cpu_time()).sum::<Result<Duration>>();
        let (before, since) = (spent()?, Instant::now());
        let per_second = rate(CLIENTS, length, |client, is_over| {
            let mut connection = RespClient::connect(addresses[client % addresses.len()])?;
            let mut random = fastrand::Rng::with_seed(client as u64);
            let mut count = 0;
            while !is_over() {
                let commands = (0..pipeline).flat_map(|_| request(random.usize(..KEYS)));
                call_together(&mut connection, &Vec::from_iter(commands))?;
                count += pipeline;
            }
            Ok(count)
        })?;
        Ok((spent()? - before).as_secs_f64() / (per_second * since.elapsed().as_secs_f64()))
    }
}

/// Sends the commands in one write, and fails if a reply is an error.
pub(super) fn call_together(connection: &mut RespClient, commands: &[Vec<u8>]) -> Result<()> {
    connection.stream().write_all(&commands.concat())?;
    for _ in commands {
        let reply = connection.read()?;
        ensure!(!reply.is_error(""), "{reply}");
    }
    Ok(())
}

pub(super) fn plain_set(key: usize) -> Vec<Vec<u8>> {
    vec![encode(["SET", &format!("plain:{key}"), "1"])]
}
