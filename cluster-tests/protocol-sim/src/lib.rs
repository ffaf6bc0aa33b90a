//! Simulates a cluster in one thread: virtual time, seeded faults, and a check for every promise.
//!
//! One seed is one run. During the *storm*, clients send requests while random faults occur, and
//! every step is checked. Then comes *quiescence*: all faults are repaired, and the copies must
//! converge. A failure prints the command line that reproduces it.
//!
//! ```text
//! simulation  the event queue and the hosts
//! network     delay, loss, duplication and partitions
//! fault       which faults occur, and when
//! client      browsers with cookies and tokens; they use any host
//! oracle      every write, and which host had it when
//! check       what must hold after every step, every second, and at the end
//! coverage    which situations a run has reached
//! ```
//!
//! Three more tools drive the protocol: [`explore`] tries every order of events on two or three
//! nodes, [`growth`] measures the cost of clusters of up to a thousand nodes, and [`lockstep`]
//! serves measurements of single calls and of memory.
//!
//! The simulator drives the same protocol code as the runtime. Its only source of time and
//! randomness is the seed.

mod check;
mod client;
mod coverage;
pub mod explore;
mod fault;
pub mod growth;
mod host;
pub mod lockstep;
mod network;
mod oracle;
mod queue;
mod scenario;
mod simulation;
mod violation;

use std::num::NonZeroU16;

use protocol::Copies;

pub use coverage::{Coverage, CoveragePoint};
pub use fault::FaultKind;
pub use scenario::{Scenario, Views, name_of};
pub use simulation::Report;
pub use violation::Violation;

/// Runs one seed to its end.
///
/// # Errors
/// Returns the first promise that was violated.
pub fn run(scenario: &Scenario, seed: u64) -> Result<Report, Violation> {
    simulation::Simulation::new(scenario, seed).run()
}

/// This number of copies of each session; 0 stands for a copy on every member.
#[must_use]
pub fn copies(count: u16) -> Copies {
    NonZeroU16::new(count).map_or(Copies::All, Copies::Count)
}
