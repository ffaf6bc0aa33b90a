//! Runs ordinary threads in simulated time, on simulated machines, repeatably.
//!
//! A program that links this crate gets its own versions of a few functions of the C library. After
//! [`take_over`], one thread runs at a time, until it blocks. When all threads are blocked, the time
//! jumps to the next deadline. So `std`, tokio and every other library run unchanged.
//!
//! ```text
//! c_library   the replaced functions; the only unsafe code
//! scheduler   which thread runs next, and the time
//! machine     clocks, pauses and crashes
//! disk        what a power loss leaves of a folder
//! dns         names and their addresses
//! ```
//!
//! Computing takes no time. Sockets only show the route of a machine. A thread that waits for real
//! ones with epoll looks at them again only at [`poll_sockets`], or at its deadline.
//! The crate is empty on other systems than Linux with glibc.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod c_library;
mod disk;
pub mod dns;
mod machine;
mod scheduler;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use c_library::poll_sockets;
pub use disk::DiskImage;
pub use machine::Machine;
pub use scheduler::{now, take_over};

/// Never blocks, because no thread gives up its turn while it holds a lock of this crate.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
