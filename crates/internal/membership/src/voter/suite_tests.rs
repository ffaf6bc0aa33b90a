//! Runs openraft's test suite on our log and state machine.

use std::sync::Arc;

use membership_machine::{RaftGroup, RaftId};
use openraft::testing::{StoreBuilder, Suite};
use protocol::{Copies, View};
use tokio::sync::watch;

use crate::raft_types::{RaftStorageError, TypeConfig};
use crate::store::RaftStore;
use crate::voter::machine::StateMachine;

struct EmptyStores;

impl StoreBuilder<TypeConfig, RaftStore, StateMachine> for EmptyStores {
    async fn build(&self) -> Result<((), RaftStore, StateMachine), RaftStorageError> {
        let store = RaftStore::empty(RaftGroup { generation: 1, founder: RaftId(1) });
        let views = watch::Sender::new(Arc::new(View::fixed([], Copies::All)));
        let machine = StateMachine::new(store.clone(), 16, views);
        Ok(((), store, machine))
    }
}

#[test]
fn log_and_state_machine_pass_the_openraft_suite() {
    // The suite creates its own runtime.
    let suite =
        std::thread::spawn(|| Suite::test_all(EmptyStores).map_err(|error| error.to_string()));
    assert_eq!(suite.join().unwrap(), Ok(()));
}
