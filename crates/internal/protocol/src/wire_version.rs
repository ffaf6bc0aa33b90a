//! The wire versions that this release speaks.

/// Latest wire version of this release. Any change to the golden bytes needs a new version.
///
/// Version 8 adds the frame [`ListReport`](crate::ListReport), the messages of locks, and groups of
/// writes. They go only to the peers that announce this version.
pub const WIRE_VERSION: u8 = 8;

/// Oldest wire version of this release. All other frames and all views have it, so that a node of the
/// previous release can join at any time.
pub const WIRE_VERSION_MIN: u8 = 7;
