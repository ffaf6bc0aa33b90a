//! Commands and states for the tests of this crate.

use protocol::wire::WIRE_VERSION_MIN;
use protocol::{Copies, MembershipCommand, MembershipState};

/// The command that begins the first generation.
pub(crate) const fn begin_command(copies: Copies) -> MembershipCommand {
    MembershipCommand::Begin { generation: 1, copies, protocol: WIRE_VERSION_MIN }
}

/// The command with which a process of that name joins.
pub(crate) fn join_command(name: &str, start: u64) -> MembershipCommand {
    MembershipCommand::Join {
        name: name.into(),
        address: "".into(),
        zone: "z".into(),
        start,
        version: WIRE_VERSION_MIN,
    }
}

/// The state after these commands, with log indexes from 1 on.
pub(crate) fn state_after(slots: u16, commands: &[MembershipCommand]) -> MembershipState {
    let mut state = MembershipState::new(slots);
    for (command, index) in commands.iter().zip(1..) {
        state.apply(index, command).unwrap();
    }
    state
}
