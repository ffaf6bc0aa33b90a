//! Lets one thread run at a time, and advances the time when all are blocked.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use fastrand::Rng;

use crate::machine::Machine;
use crate::{c_library, lock};

/// A timer fires up to this many nanoseconds late, as with the timer slack of Linux. So seeds differ
/// in the order of timers that are due together.
const TIMER_SLACK_NS: u64 = 50_000;

/// In nanoseconds. It is outside of the lock, because the allocator reads the clock.
static NOW: AtomicU64 = AtomicU64::new(0);

static SCHEDULER: Mutex<Scheduler> = Mutex::new(Scheduler {
    ready: VecDeque::new(),
    blocked: Vec::new(),
    random: Rng::with_seed(0),
});

thread_local! {
    static CURRENT: Cell<Option<&'static Thread>> = const { Cell::new(None) };
}

/// Makes the calling thread, and all that it starts, part of the simulation. The process must have
/// no other thread. It runs fastest on a single core.
pub fn take_over(seed: u64) {
    lock(&SCHEDULER).random = Rng::with_seed(seed);
    CURRENT.set(Some(Thread::new(Machine::new("test"))));
}

/// The simulated time since [`take_over`]. It is the same on all machines.
pub fn now() -> Duration {
    Duration::from_nanos(NOW.load(Ordering::Relaxed))
}

/// A thread of the simulation.
pub(crate) struct Thread {
    pub(crate) machine: &'static Machine,
    /// 1 when it may run.
    turn: AtomicU32,
    has_timed_out: AtomicBool,
    random_state: AtomicU64,
}

struct Scheduler {
    ready: VecDeque<&'static Thread>,
    blocked: Vec<Blocked>,
    random: Rng,
}

struct Blocked {
    thread: &'static Thread,
    /// The address that wakes it.
    address: Option<usize>,
    /// On the monotonic clock of its machine.
    deadline: Option<Duration>,
}

impl Thread {
    /// `None` outside of the simulation.
    pub(crate) fn current() -> Option<&'static Self> {
        CURRENT.get()
    }

    pub(crate) fn new(machine: &'static Machine) -> &'static Self {
        let seed = lock(&SCHEDULER).random.u64(..);
        Box::leak(Box::new(Self {
            machine,
            turn: AtomicU32::new(0),
            has_timed_out: AtomicBool::new(false),
            random_state: AtomicU64::new(seed),
        }))
    }

    pub(crate) fn make_ready(&'static self) {
        lock(&SCHEDULER).ready.push_back(self);
    }

    /// The first call in a new thread of the system.
    pub(crate) fn enter(&'static self) {
        self.await_turn();
        CURRENT.set(Some(self));
    }

    /// The last call in a thread. Wakes the threads that wait at `address`.
    pub(crate) fn exit(address: usize) {
        CURRENT.set(None);
        let mut scheduler = lock(&SCHEDULER);
        while let Some(thread) = scheduler.unblock_first(address) {
            scheduler.ready.push_back(thread);
        }
        let next = scheduler.next();
        drop(scheduler);
        next.give_turn();
    }

    /// Blocks until `address` is woken. Returns false if the deadline comes first.
    pub(crate) fn block(&'static self, address: Option<usize>, deadline: Option<Duration>) -> bool {
        let mut scheduler = lock(&SCHEDULER);
        let deadline = deadline.map(|deadline| {
            let slack = Duration::from_nanos(scheduler.random.u64(1..=TIMER_SLACK_NS));
            deadline.max(self.machine.monotonic()).saturating_add(slack)
        });
        scheduler.blocked.push(Blocked { thread: self, address, deadline });
        self.switch(scheduler);
        self.machine.wake_ups.fetch_add(1, Ordering::Relaxed);
        !self.has_timed_out.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn sleep(&'static self, time: Duration) {
        self.block(None, Some(self.machine.monotonic().saturating_add(time)));
    }

    /// Wakes up to `count` threads that wait at `address`, and returns their number.
    ///
    /// Threads of the same machine run before this one continues. Otherwise a run would depend on
    /// addresses: `parking_lot` decides by them whether a waiter gets a lock before its last owner.
    pub(crate) fn wake(&'static self, address: usize, count: usize) -> usize {
        let mut scheduler = lock(&SCHEDULER);
        scheduler.ready.push_front(self);
        let mut woken = 0;
        while woken < count
            && let Some(thread) = scheduler.unblock_first(address)
        {
            woken += 1;
            if ptr::eq(thread.machine, self.machine) {
                scheduler.ready.push_front(thread);
            } else {
                scheduler.ready.push_back(thread);
            }
        }
        self.switch(scheduler);
        woken
    }

    pub(crate) fn fill_random(&self, bytes: &mut [u8]) {
        let mut random = Rng::with_seed(self.random_state.load(Ordering::Relaxed));
        random.fill(bytes);
        self.random_state.store(random.get_seed(), Ordering::Relaxed);
    }

    fn switch(&self, mut scheduler: MutexGuard<'_, Scheduler>) {
        let next = scheduler.next();
        drop(scheduler);
        if !ptr::eq(next, self) {
            next.give_turn();
            self.await_turn();
        }
    }

    fn give_turn(&self) {
        self.turn.store(1, Ordering::Release);
        c_library::real_futex(&self.turn, libc::FUTEX_WAKE, 1);
    }

    fn await_turn(&self) {
        while self.turn.swap(0, Ordering::Acquire) == 0 {
            c_library::real_futex(&self.turn, libc::FUTEX_WAIT, 0);
        }
    }
}

/// The threads of this machine never run again.
pub(crate) fn forget_threads(machine: &Machine) {
    let mut scheduler = lock(&SCHEDULER);
    scheduler.ready.retain(|thread| !ptr::eq(thread.machine, machine));
    scheduler.blocked.retain(|blocked| !ptr::eq(blocked.thread.machine, machine));
}

impl Scheduler {
    /// Does not allocate: `cargo x bench gate` would count that as part of a request.
    fn unblock_first(&mut self, address: usize) -> Option<&'static Thread> {
        let index = self.blocked.iter().position(|blocked| blocked.address == Some(address))?;
        Some(self.blocked.remove(index).thread)
    }

    fn next(&mut self) -> &'static Thread {
        let first = self.ready.iter().position(|thread| !thread.machine.is_paused());
        if let Some(thread) = first.and_then(|index| self.ready.remove(index)) {
            return thread;
        }
        let timers = self.blocked.iter().enumerate().filter_map(|(index, blocked)| {
            let machine = blocked.thread.machine;
            let deadline = blocked.deadline.filter(|_| !machine.is_paused())?;
            Some((deadline.saturating_sub(machine.monotonic()), index))
        });
        let (remaining, index) = timers.min().expect("deadlock: all threads wait without a limit");
        NOW.fetch_add(remaining.as_nanos() as u64, Ordering::Relaxed);
        let thread = self.blocked.remove(index).thread;
        thread.has_timed_out.store(true, Ordering::Relaxed);
        thread
    }
}
