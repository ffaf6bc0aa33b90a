//! A fixed member with too little memory. It cannot stay out of its cluster, as other nodes do, and
//! its memory pressure would make all members evict sessions and refuse sign-ins. So it is not
//! ready, and its shards have no limit.

use std::sync::atomic::Ordering;

use super::Driver;

impl Driver {
    /// True while this is such a member.
    pub(crate) fn is_too_small(&self) -> bool {
        self.is_too_small.load(Ordering::Relaxed)
    }

    // Rule join-with-room (M3).
    pub(super) fn review_own_size(&self) {
        if !self.peers.is_fixed() {
            return;
        }
        let profiles = self.member_profiles();
        let Some(own) = profiles.get(&self.options.name).map(|it| it.memory) else { return };
        // While the sessions fit, the memory pressure of this member keeps them within its limit.
        let is_too_small = profiles.values().any(|member| {
            own.is_too_small_beside(member.memory) && member.memory.bytes > own.bytes_max
        });
        self.with_cluster(|_, _| {
            if self.is_too_small.swap(is_too_small, Ordering::Relaxed) != is_too_small {
                let bytes_max = if is_too_small { usize::MAX } else { self.options.bytes_max };
                self.call_all(|node, _| node.handle_memory_limit(bytes_max));
            }
        });
    }
}
