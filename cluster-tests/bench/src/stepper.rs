//! The runtime of an application with whole nodes. It takes turns with their threads.
//!
//! QUIC is real, but time is simulated: it passes only between turns of the runtime. So the same
//! timers fire in every run, however slow the machine is.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::runtime::{Builder, Runtime};

/// Time passes in such steps: the resolution of the runtime's timers.
const STEP: Duration = Duration::from_millis(1);

/// Steps after the end of a task. In these, the last node gets a write and acknowledges it.
const SETTLE_STEPS: usize = 3;

/// Ends a run in which a cluster does not start, or a request gets no response.
const STEPS_MAX: usize = 30_000;

/// Runs tasks in steps of simulated time.
pub(crate) struct Stepper {
    runtime: Runtime,
    turns_per_step: usize,
}

impl Stepper {
    /// Call [`simulate_time`] first.
    pub(crate) fn new(turns_per_step: usize) -> Result<Self> {
        Ok(Self { runtime: Builder::new_current_thread().enable_all().build()?, turns_per_step })
    }

    /// Runs a task to its end, and then the runtime for [`SETTLE_STEPS`] steps. The runtime must
    /// never block, because simulated time would stand still meanwhile.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        let task = self.runtime.spawn(task);
        self.run_until(|| task.is_finished())?;
        self.runtime.block_on(async {
            for _ in 0..SETTLE_STEPS {
                self.step().await;
            }
            Ok(task.await?)
        })
    }

    /// Runs the runtime until the condition holds. Callgrind does not count the condition.
    pub(crate) fn run_until(&self, mut condition: impl FnMut() -> bool) -> Result<()> {
        self.runtime.block_on(async {
            for _ in 0..STEPS_MAX {
                if condition() {
                    return Ok(());
                }
                self.step().await;
            }
            ensure!(condition(), "the nodes are not done after {STEPS_MAX} steps");
            Ok(())
        })
    }

    async fn step(&self) {
        for _ in 0..self.turns_per_step {
            tokio::task::yield_now().await;
            #[cfg(all(target_os = "linux", target_env = "gnu"))]
            virtual_os::poll_sockets();
        }
        std::thread::sleep(STEP);
    }
}

/// From now on, time passes only while this process sleeps. It must have no other thread.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) fn simulate_time() -> Result<()> {
    use anyhow::Context as _;
    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

    // The nodes then count one core on every machine.
    let mut core = CpuSet::new();
    core.set(sched_getcpu());
    sched_setaffinity(None, &core).context("cannot keep this program on one core")?;
    virtual_os::take_over(0);
    Ok(())
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(crate) fn simulate_time() -> Result<()> {
    anyhow::bail!("requests can only be counted on Linux with glibc")
}
