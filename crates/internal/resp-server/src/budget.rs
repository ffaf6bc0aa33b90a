//! The limit for the buffers of all connections together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Shares grow in steps of this size, so that usual commands do not touch the shared counter.
const STEP_BYTES: usize = 8 << 10;

/// The last quarter of the budget is only for shares up to this size. So clients with usual
/// sessions keep working while others fill their buffers.
const SMALL_BYTES_MAX: usize = 64 << 10;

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
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes.next_multiple_of(STEP_BYTES);
        let Budget { used, bytes_max } = &*self.budget;
        if bytes < self.bytes {
            used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        } else if bytes > self.bytes {
            let limit = if bytes <= SMALL_BYTES_MAX { *bytes_max } else { bytes_max / 4 * 3 };
            let grow = |used: usize| Some(used + bytes - self.bytes).filter(|used| *used <= limit);
            if used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_err() {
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
        assert!(large.resize(3 * SMALL_BYTES_MAX));
        assert!(!large.resize(3 * SMALL_BYTES_MAX + 1));
        assert!(small.resize(SMALL_BYTES_MAX));
        assert!(!late.resize(1));
        assert!(large.resize(1));
        drop(small);
        assert_eq!(budget.used(), STEP_BYTES);
    }
}
