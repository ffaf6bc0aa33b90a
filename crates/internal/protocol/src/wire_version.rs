//! The wire versions that this release speaks.

/// Latest wire version of this release. Any change to the golden bytes needs a new version.
pub const WIRE_VERSION: u8 = 7;

/// Oldest wire version of this release. When a release speaks two, members use the older one until
/// all of them support the later one and have agreed on it
/// ([`MembershipCommand::SetProtocol`](crate::MembershipCommand::SetProtocol)).
pub const WIRE_VERSION_MIN: u8 = 7;
