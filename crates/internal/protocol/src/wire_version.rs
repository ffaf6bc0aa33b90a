//! The wire versions that this release speaks.

/// Latest wire version of this release. Any change to the golden bytes needs a new version.
pub const WIRE_VERSION: u8 = 7;

/// Oldest wire version of this release. When a release speaks two, members use the older one until
/// all of them support the later one and have agreed on it
/// ([`MembershipCommand::SetProtocol`](crate::MembershipCommand::SetProtocol)).
pub const WIRE_VERSION_MIN: u8 = 7;

/// The lowest version byte that a frame or a membership message may have. Release 0.3.0 speaks
/// version 7, but writes this byte until its node has a view. The content is that of version 7.
// Rule version-overlap (W2).
pub const VERSION_BYTE_MIN: u8 = 4;
