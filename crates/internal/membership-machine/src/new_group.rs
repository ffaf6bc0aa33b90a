//! The first state of a Raft group that this node founds.

use std::collections::BTreeSet;

use protocol::limits::index_max;
use protocol::{Copies, MembershipCommand, MembershipState, View};
use session::{Incarnation, Slot, Time};

use crate::clusters::next_generation;

/// A Raft group that lacks only its generation.
#[derive(Debug)]
pub struct NewGroup {
    /// The highest generation or epoch that this node has heard of.
    pub(crate) highest: u64,
    pub(crate) origin: Origin,
}

#[derive(Debug)]
pub(crate) enum Origin {
    /// A cluster without members.
    Founding { copies: Copies, wire_version: u8 },
    /// The view continues with some of its members.
    Recovery { view: View, survivors: BTreeSet<Incarnation> },
}

impl NewGroup {
    /// Chooses the generation. `logged_epoch` is that of the last view in the log of sessions.
    // Rule generation-is-unique (G3).
    pub fn into_state(self, logged_epoch: Option<u64>, random: u64, now: Time) -> MembershipState {
        // The members are new writers of the sessions that their logs restore.
        let logged_epoch = logged_epoch.filter(|epoch| *epoch <= index_max(now)).unwrap_or(0);
        let generation = next_generation(self.highest.max(logged_epoch), random, now);
        let slots = Slot::COUNT;
        let (mut state, command) = match self.origin {
            Origin::Founding { copies, wire_version } => (
                MembershipState::new(slots),
                MembershipCommand::Begin { generation, copies, protocol: wire_version },
            ),
            Origin::Recovery { view, survivors } => (
                MembershipState::of_view(view, slots),
                MembershipCommand::Recover { generation, survivors },
            ),
        };
        state.apply(generation, &command).expect("the index is higher, survivors are members");
        state
    }
}
