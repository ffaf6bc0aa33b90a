//! Tells the owners who asks for an end, and reads what the shards remember of ends.

use protocol::{Commit, EndOrigin, Lifecycle};
use session::{EndReason, Population};

use super::Driver;
use crate::cluster::ends::{EndCounts, EndQuery, FoundEnds};

tokio::task_local! {
    /// Who asks for the ends that this task commits, if it is not the application.
    pub(crate) static END_ORIGIN: EndOrigin;
}

/// Names the origin in a commit that ends sessions, if its reason leaves that open.
pub(super) fn mark_origin(commit: &mut Commit) {
    let origin = match commit.lifecycle {
        Lifecycle::EndAll(_) if Population::under(commit.key).is_some() => {
            Some(EndOrigin::Operator)
        }
        Lifecycle::End(EndReason::Forced) | Lifecycle::EndAll(_) => {
            Some(END_ORIGIN.try_with(|origin| *origin).unwrap_or(EndOrigin::Application))
        }
        // An operator deletes a key of the Redis port as a client does.
        Lifecycle::End(EndReason::Logout) => END_ORIGIN.try_with(|origin| *origin).ok(),
        Lifecycle::End(_)
        | Lifecycle::Keep
        | Lifecycle::Create(_)
        | Lifecycle::Replace(..)
        | Lifecycle::List
        | Lifecycle::Group(_) => None,
    };
    if let Some(origin) = origin {
        // The owner looks for it in the first edit. Another one may name a device.
        commit.edits.insert(0, origin.mark());
    }
}

impl Driver {
    /// The ends that this process has counted since its start.
    pub(crate) fn end_counts(&self) -> EndCounts {
        let mut counts = EndCounts::new();
        for shard in &self.shards {
            shard.lock().ends.add_counts_to(&mut counts);
        }
        counts
    }

    /// The ends that this process remembers, even while it is not a member.
    pub(crate) fn find_ends(&self, query: &EndQuery) -> FoundEnds {
        let now = self.clock.cluster_time();
        let mut found = FoundEnds::default();
        for shard in &self.shards {
            let shard = shard.lock();
            shard.ends.find(&shard.node, query, now, &mut found);
        }
        found
    }
}
