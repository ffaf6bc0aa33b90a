//! One scenario with one seed. It takes over its process.

use std::fmt;
use std::time::Duration;

use anyhow::Result;
use mutation::Mutant;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;
use virtual_os::Machine;

use crate::cluster::{Cluster, Mode};
use crate::scenario::Scenario;
use crate::warnings;

/// A loop that never blocks stops the simulated time. The system ends it after this much real work.
const PROCESSOR_SECONDS_MAX: u64 = 600;

#[derive(Clone, Copy)]
pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    pub(crate) mode: Mode,
    pub(crate) seed: u64,
    pub(crate) without: Option<Mutant>,
}

impl Run {
    pub(crate) fn simulate(self, trace: Option<&str>) -> Result<()> {
        if let Some(mutant) = self.without {
            mutant.activate();
        }
        simulate(self.mode, self.seed, trace, self.scenario.run)
    }
}

/// The arguments that repeat it.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} --mode {} --seed {}", self.scenario.name, self.mode, self.seed)?;
        self.without.map_or(Ok(()), |mutant| write!(f, " --without {}", mutant.name))
    }
}

/// Runs `act` in simulated time. Everything that it prints follows from the seed, except the last
/// line with the times.
pub(crate) fn simulate(
    mode: Mode,
    seed: u64,
    trace: Option<&str>,
    act: impl FnOnce(&Cluster) -> Result<()>,
) -> Result<()> {
    prepare_process()?;
    let folder = tempfile::tempdir()?;
    // Paths appear in logs, and must be the same in each run.
    std::env::set_current_dir(&folder)?;
    virtual_os::take_over(seed);
    // Scenarios draw with the functions of `fastrand`, on this thread.
    fastrand::seed(seed ^ (mode as u64) << 63);
    let printed = tracing_subscriber::fmt::layer()
        .with_timer(time_and_machine as fn(&mut Writer<'_>) -> fmt::Result)
        .with_target(false)
        .with_ansi(false)
        .with_filter(EnvFilter::new(trace.unwrap_or("cluster_sim=info")));
    tracing_subscriber::registry().with(printed).with(warnings::layer()).init();

    let cluster = Cluster::new(mode, seed);
    let result = act(&cluster);
    println!("hash of all datagrams {:016x}", cluster.network.fingerprint());
    let processor = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))?.as_secs_f64();
    println!("simulated {:.3} s in {processor:.3} s", virtual_os::now().as_secs_f64());
    result
}

/// Keeps this thread, and all threads and processes that it starts, on one core.
pub(crate) fn pin_to(core: usize) -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    Ok(sched_setaffinity(None, &cores)?)
}

fn prepare_process() -> Result<()> {
    // Replicas then count one core on every machine, and threads take turns faster.
    pin_to(sched_getcpu())?;
    let current = Some(PROCESSOR_SECONDS_MAX);
    setrlimit(Resource::Cpu, Rlimit { current, ..getrlimit(Resource::Cpu) })?;
    // tokio would hide the panic of a task.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(1);
    }));
    Ok(())
}

fn time_and_machine(line: &mut Writer<'_>) -> fmt::Result {
    let machine = Machine::current().map_or("", Machine::name);
    write!(line, "{:9.4} {machine:<5}", virtual_os::now().as_secs_f64())
}
