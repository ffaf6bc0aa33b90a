//! A group of threads with its own clocks and disk, which pauses or crashes as a whole.

use std::cell::Cell;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use crate::disk::Disk;
use crate::scheduler::{self, Thread, now};

/// A right wall clock at the start: 1 January 2027.
const START_SINCE_EPOCH: Duration = Duration::from_secs(1_798_761_600);

/// Machines have run for this time at the start, so that programs can subtract from an `Instant`.
const START_UPTIME: Duration = Duration::from_secs(86_400);

thread_local! {
    /// The machine of the next thread that this one starts, if it is another one.
    pub(crate) static SPAWN_ON: Cell<Option<&'static Machine>> = const { Cell::new(None) };
}

/// A machine that runs one process. The next process gets a new machine.
#[derive(Debug, Default)]
pub struct Machine {
    name: String,
    address: OnceLock<IpAddr>,
    /// Another source of its routes, and until when.
    early_source: OnceLock<(IpAddr, Duration)>,
    pub(crate) boot: AtomicU64,
    is_paused: AtomicBool,
    wall_ahead_ms: AtomicI64,
    /// The monotonic clock leaves this time out.
    slept_ns: AtomicU64,
    pub(crate) wake_ups: AtomicU64,
    pub(crate) disk: Mutex<Disk>,
}

impl Machine {
    /// A machine is never freed, because the threads of a crashed one never end.
    pub fn new(name: &str) -> &'static Self {
        Box::leak(Box::new(Self { name: name.to_owned(), ..Self::default() }))
    }

    /// The machine of the calling thread; `None` outside of the simulation.
    pub fn current() -> Option<&'static Self> {
        Thread::current().map(|thread| thread.machine)
    }

    /// Its host name, and its name in traces.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Gives the machine its address: the source of its route to everywhere.
    pub fn set_address(&self, address: IpAddr) {
        self.address.set(address).expect("a machine has one address");
    }

    /// `None` until it is set.
    pub fn address(&self) -> Option<IpAddr> {
        self.address.get().copied()
    }

    /// For this time its routes have another source, as before a VPN is up.
    pub fn set_early_source(&self, source: IpAddr, time: Duration) {
        self.early_source.set((source, now() + time)).expect("a machine boots once");
    }

    pub(crate) fn route_source(&self) -> Option<IpAddr> {
        match self.early_source.get() {
            Some((source, until)) if now() < *until => Some(*source),
            Some(_) | None => self.address(),
        }
    }

    /// Starts a thread on this machine. The threads that it starts are on this machine too.
    pub fn spawn(&'static self, main: impl FnOnce() + Send + 'static) {
        SPAWN_ON.set(Some(self));
        std::thread::spawn(main);
    }

    /// Like SIGKILL: no thread runs again, and no destructor. Call it from another machine.
    pub fn kill(&self) {
        scheduler::forget_threads(self);
    }

    /// Like SIGSTOP for this time, during which the caller blocks.
    pub fn pause(&self, time: Duration) {
        self.is_paused.store(true, Relaxed);
        std::thread::sleep(time);
        self.is_paused.store(false, Relaxed);
    }

    /// Like a suspend to memory: a pause during which the monotonic clock stands still.
    pub fn suspend(&self, time: Duration) {
        self.pause(time);
        self.slept_ns.fetch_add(time.as_nanos() as u64, Relaxed);
    }

    /// Steps the wall clock, to this many milliseconds ahead of the right time.
    pub fn set_wall_ahead_ms(&self, ms: i64) {
        self.wall_ahead_ms.store(ms, Relaxed);
    }

    /// Sets the id of the boot. Processes with the same one may compare their uptimes.
    pub fn set_boot(&self, boot: u64) {
        self.boot.store(boot, Relaxed);
    }

    /// How often its threads have blocked and continued.
    pub fn wake_ups(&self) -> u64 {
        self.wake_ups.load(Relaxed)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    pub(crate) fn uptime() -> Duration {
        START_UPTIME + now()
    }

    pub(crate) fn monotonic(&self) -> Duration {
        Self::uptime() - Duration::from_nanos(self.slept_ns.load(Relaxed))
    }

    pub(crate) fn wall(&self) -> Duration {
        let right = START_SINCE_EPOCH + now();
        let ahead_ms = self.wall_ahead_ms.load(Relaxed);
        let error = Duration::from_millis(ahead_ms.unsigned_abs());
        if ahead_ms < 0 { right - error } else { right + error }
    }
}
