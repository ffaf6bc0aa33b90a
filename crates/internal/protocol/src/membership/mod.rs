//! Views: who is a member, who owns which slots, and how both change.

mod command;
mod placement;
mod state;
mod view;

pub use command::{CommandError, MembershipCommand};
pub use placement::Placement;
pub use state::MembershipState;
pub use view::{AbsentMember, Copies, Layout, Member, MemberName, View, Zone};
