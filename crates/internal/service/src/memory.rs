//! The allocator of the service, and `/mem`.
//!
//! The resident set includes freed pages, and a counter around the allocator is shared by all
//! threads. So `/mem` uses the statistics of mimalloc. Sizes are rounded up to their size class.
//! What the cryptography library allocates in C is not included.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use parking_lot::{Condvar, Mutex};
use replica::Replica;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long the workers wait for each other. After that, the figure may be off by about a megabyte
/// for each worker that was busy.
const WORKERS_TIMEOUT: Duration = Duration::from_millis(100);

/// The handler of `/mem`: bytes that are allocated and not freed, in decimal. It pauses the workers
/// until all have finished their current poll. Other threads allocate little, and are counted late.
///
/// # Errors
/// Status 500 if the allocator has no valid statistics.
pub async fn mem() -> Result<String, StatusCode> {
    publish_statistics().await;
    allocated_bytes().map(|bytes| bytes.to_string()).ok_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// The same for a process whose node has workers of its own.
///
/// # Errors
/// As for [`mem`].
pub async fn mem_with_node(State(replica): State<Replica>) -> Result<String, StatusCode> {
    let (done, is_done) = oneshot::channel();
    replica.spawn(async {
        publish_statistics().await;
        let _ = done.send(());
    });
    let _ = is_done.await;
    mem().await
}

/// Makes each worker add its own statistics to those of the process. A task blocks its worker until
/// all tasks have started, so no worker runs two of them.
async fn publish_statistics() {
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _lock = ONE_AT_A_TIME.lock().await;
    let workers = Handle::current().metrics().num_workers();
    let barrier = Arc::new((Mutex::new(workers), Condvar::new()));
    let deadline = Instant::now() + WORKERS_TIMEOUT;
    let tasks = std::iter::repeat_n(barrier, workers).map(|barrier| async move {
        mimalloc::collect(false);
        let (missing, changed) = &*barrier;
        let mut missing = missing.lock();
        *missing -= 1;
        changed.notify_all();
        changed.wait_while_until(&mut missing, |missing| *missing > 0, deadline);
    });
    tasks.collect::<JoinSet<_>>().join_all().await;
}

fn allocated_bytes() -> Option<u64> {
    let stats: serde_json::Value = serde_json::from_str(mimalloc::stats_json()?.as_str()).ok()?;
    let current = |name: &str| stats[name]["current"].as_i64();
    u64::try_from(current("malloc_normal")? + current("malloc_huge")?).ok()
}
