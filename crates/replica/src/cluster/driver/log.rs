//! Gives the log on disk access to the stores, whether this process is a member or not.

use protocol::Store;
use session::Time;

use super::{Driver, MembershipEvent};
use crate::persistence::Stores;

impl Driver {
    /// Calls the store of a running shard. Returns `call` if there is none.
    fn call_store<T, F: FnOnce(&mut Store) -> T>(&self, shard: usize, call: F) -> Result<T, F> {
        let (result, output) = {
            let shards = self.shards.read();
            let Some(shard) = shards.get(shard) else { return Err(call) };
            let mut shard = shard.lock();
            (call(shard.node.store_mut()), shard.drain(self.clock.now()))
        };
        self.dispatch(output);
        Ok(result)
    }
}

impl Stores for Driver {
    fn with_store<T>(&self, shard: usize, mut call: impl FnOnce(&mut Store) -> T) -> T {
        loop {
            call = match self.call_store(shard, call) {
                Ok(result) => return result,
                Err(call) => call,
            };
            // Stores move between shards and snapshots only under this lock.
            let _cluster = self.peers.cluster();
            if let Some(suspended) = self.snapshots.lock().get_mut(shard) {
                return call(suspended.store_mut());
            }
            assert!(self.is_member(), "a store is in a shard or in a snapshot");
        }
    }

    fn now(&self) -> Time {
        self.clock.cluster_time()
    }

    fn handle_log_progress(&self) {
        self.notify_membership(MembershipEvent::Changed);
    }
}
