//! The node as a part of its cluster: its shards, the connections to its peers, its clock, and the
//! task that makes it a member.

pub(crate) mod clock;
pub(crate) mod driver;
pub(crate) mod ends;
pub(crate) mod histogram;
mod keyed_tasks;
pub(crate) mod list_file;
pub(crate) mod membership_task;
pub(crate) mod meters;
mod peer_quota;
pub(crate) mod peers;
pub(crate) mod tasks;
