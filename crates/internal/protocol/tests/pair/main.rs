//! Tests of the protocol's rules with a few nodes.

#![allow(clippy::wildcard_enum_match_arm, reason = "a test looks for one kind of message")]

#[path = "../support/mod.rs"]
mod support;

mod catching_up;
mod clocks;
mod commits;
mod counted_ends;
mod crashes;
mod deltas;
mod devices;
mod direct_acks;
mod endings;
mod everybody;
mod floods;
mod groups;
mod hostile;
mod hostile_views;
mod idle;
mod keys;
mod late;
mod locks;
mod logs;
mod long_messages;
mod losses;
mod memory_pressure;
mod opening;
mod other_clusters;
mod refresh_tokens;
mod refusals;
mod rejoins;
mod removals;
mod repair;
mod required_acks;
mod returns;
mod session_events;
mod silences;
mod slow_links;
mod surplus;
mod touches;
mod unreachable_owners;
mod users;
mod views;
mod witnesses;
