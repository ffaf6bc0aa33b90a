//! The limit for the buffers of all connections together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Shares grow in steps of this size, so that usual commands do not touch the shared counter.
const STEP_BYTES: usize = 8 << 10;

/// The last quarter of the budget is only for shares up to this size. So clients with usual
/// sessions keep working while others fill their buffers.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// What a share grows for.
#[derive(Clone, Copy)]
pub(crate) enum Demand {
    Ordinary,
    /// A long list of strings for a reply. It gets eleven sixteenths of the budget, which by default
    /// hold 24 lists of 7 MiB and leave 16 MiB for clients with large sessions.
    LongList,
    /// A command for very many keys. It gets only five eighths of the budget, so that many of them
    /// leave room for ordinary clients with large sessions or long pipelines.
    Bulk,
}

impl Demand {
    pub(crate) const fn bulk_if(is_bulk: bool) -> Self {
        if is_bulk { Self::Bulk } else { Self::Ordinary }
    }
}

pub(crate) struct Budget {
    used: AtomicUsize,
    bytes_max: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), bytes_max })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// True once an eighth is used. A command that waits for another node takes about three times
    /// the memory that its connection counts.
    pub(crate) fn is_tight(&self) -> bool {
        self.used() > self.bytes_max / 8
    }

    /// An empty share.
    pub(crate) fn share(self: &Arc<Self>) -> Share {
        Share { budget: self.clone(), bytes: 0 }
    }
}

/// A part of the budget. Dropping it gives the part back.
pub(crate) struct Share {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Share {
    /// False if the share must grow and the budget has no room; it then keeps its size.
    #[must_use]
    pub(crate) fn resize(&mut self, bytes: usize, demand: Demand) -> bool {
        let bytes = bytes.next_multiple_of(STEP_BYTES);
        let Budget { used, bytes_max } = &*self.budget;
        if bytes < self.bytes {
            used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        } else if bytes > self.bytes {
            let limit = match demand {
                _ if bytes <= SMALL_BYTES_MAX => *bytes_max,
                Demand::Ordinary => bytes_max / 4 * 3,
                Demand::LongList => bytes_max / 16 * 11,
                Demand::Bulk => bytes_max / 8 * 5,
            };
            let grow = |used: usize| Some(used + bytes - self.bytes).filter(|used| *used <= limit);
            if used.try_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_err() {
                return false;
            }
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_shares_leave_room_for_small_ones() {
        let budget = Budget::new(4 * SMALL_BYTES_MAX);
        let [mut large, mut small, mut late] = [(); 3].map(|()| budget.share());
        assert!(large.resize(3 * SMALL_BYTES_MAX, Demand::Ordinary));
        assert!(!large.resize(3 * SMALL_BYTES_MAX + 1, Demand::Ordinary));
        assert!(small.resize(SMALL_BYTES_MAX, Demand::Ordinary));
        assert!(!late.resize(1, Demand::Ordinary));
        assert!(large.resize(1, Demand::Ordinary));
        drop(small);
        assert_eq!(budget.used(), STEP_BYTES);
    }

    #[test]
    fn long_lists_leave_room_for_large_shares() {
        let budget = Budget::new(32 * SMALL_BYTES_MAX);
        let [mut lists, mut large] = [(); 2].map(|()| budget.share());
        assert!(lists.resize(22 * SMALL_BYTES_MAX, Demand::LongList));
        assert!(!large.resize(SMALL_BYTES_MAX + 1, Demand::LongList));
        assert!(large.resize(2 * SMALL_BYTES_MAX, Demand::Ordinary));
    }

    #[test]
    fn bulk_commands_leave_room_for_large_shares() {
        let budget = Budget::new(16 * SMALL_BYTES_MAX);
        let [mut bulk, mut large] = [(); 2].map(|()| budget.share());
        assert!(bulk.resize(10 * SMALL_BYTES_MAX, Demand::Bulk));
        assert!(!large.resize(SMALL_BYTES_MAX + 1, Demand::Bulk));
        assert!(large.resize(2 * SMALL_BYTES_MAX, Demand::Ordinary));
    }
}
