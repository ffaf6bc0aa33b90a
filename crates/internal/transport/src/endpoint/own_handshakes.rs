//! Tells whether a handshake of this process has arrived at its own socket. A certificate cannot
//! tell that, because another process may have a copy of it. Neither can an address, because a
//! process may have several.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::{ClientConfig, ConnectionId};

/// The watched handshakes by their first connection id, and whether each has arrived.
#[derive(Debug, Default)]
pub(crate) struct OwnHandshakes(Mutex<BTreeMap<ConnectionId, bool>>);

/// One handshake. It is watched until this is dropped.
pub(crate) struct WatchedHandshake<'a> {
    all: &'a OwnHandshakes,
    id: ConnectionId,
}

impl OwnHandshakes {
    /// Watches the one handshake that `config` will begin.
    pub(crate) fn watch(&self, config: &mut ClientConfig) -> WatchedHandshake<'_> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the system provides random bytes");
        let id = ConnectionId::new(&bytes);
        config.initial_dst_cid_provider(Arc::new(move || id));
        self.0.lock().insert(id, false);
        WatchedHandshake { all: self, id }
    }

    /// A handshake with this first connection id has arrived, from any process.
    pub(crate) fn note_arrival(&self, id: ConnectionId) {
        if let Some(has_arrived) = self.0.lock().get_mut(&id) {
            *has_arrived = true;
        }
    }
}

impl WatchedHandshake<'_> {
    pub(crate) fn has_arrived_here(&self) -> bool {
        self.all.0.lock().get(&self.id) == Some(&true)
    }
}

impl Drop for WatchedHandshake<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.id);
    }
}
