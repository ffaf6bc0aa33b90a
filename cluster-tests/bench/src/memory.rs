//! Memory of a stored session.

use protocol::Store;
use protocol::limits::TICK_MS;
use protocol_sim::lockstep::key;
use session::UserName;
use stats_alloc::Region;

use crate::ALLOCATOR;
use crate::calls::{Pair, typical};

/// Enough to fill the tables of a node.
pub(crate) const SESSIONS: u32 = 100_000;

/// Sessions created between two ticks.
const PER_TICK: u32 = 100;

const KINDS: [(&str, Option<&str>); 2] =
    [("anonymous", None), ("signed in", Some("alice@example.com"))];

/// Memory of sessions of one kind.
pub(crate) struct Memory {
    pub(crate) kind: &'static str,
    /// Allocated for each copy on a node. Allocators round up, and take a little more.
    pub(crate) bytes: usize,
    /// How much of it a node counts towards its limit.
    counted: usize,
}

pub(crate) fn report(sessions: u32) {
    println!("Bytes per session with three attributes and 200 bytes of values:");
    for Memory { kind, bytes, counted } in measure(sessions) {
        println!("{bytes:>8}  {kind} (a node counts {counted} towards its limit)");
    }
}

/// Measures each kind with everything that two nodes keep for the sessions.
pub(crate) fn measure(sessions: u32) -> Vec<Memory> {
    let measure = |(kind, user): (_, Option<&str>)| {
        let mut pair = Pair::new(|_| {});
        let region = Region::new(ALLOCATOR);
        for number in 0..sessions {
            pair.create(key(number), user.and_then(|user| UserName::new(user).ok()), typical());
            if number % PER_TICK == 0 {
                pair.advance(TICK_MS);
            }
        }
        let change = region.change();
        let bytes = change.bytes_allocated - change.bytes_deallocated;
        let sum = |of: fn(&Store) -> usize| pair.nodes.iter().map(|n| of(n.store())).sum::<usize>();
        let copies = sum(Store::sessions);
        Memory { kind, bytes: bytes / copies, counted: sum(Store::bytes) / copies }
    };
    KINDS.into_iter().map(measure).collect()
}
