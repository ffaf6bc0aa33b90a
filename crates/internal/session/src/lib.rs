//! The session data model: a session is a state-based CRDT. Replication is in `protocol`.
//!
//! Sessions form a join semilattice. With `⊔` for [`SessionState::join`]:
//!
//! ```text
//! a ⊔ b = b ⊔ a        a ⊔ (b ⊔ c) = (a ⊔ b) ⊔ c        a ⊔ a = a        a ≤ a ⊔ b
//! apply(s, extract(t, v)) = s ⊔ t     whenever  version(s) ≥ v                 (rule R3)
//! version(s) = version(t)  ⇒  s = t,  last access aside                        (rule R4)
//! ```
//!
//! Line 1: copies converge, in whatever order, number or grouping deltas arrive. Line 2: a small
//! delta has the same effect as the whole state. Line 3: to compare two copies, compare their
//! version vectors.
//!
//! | type | in the literature |
//! |---|---|
//! | [`HybridClock`], [`HybridTime`] | hybrid logical clock |
//! | [`Timestamp`] | dot; also the timestamp of a last-writer-wins register |
//! | [`VersionVector`] | version vector |
//! | [`PnCounter`] | PN-counter |
//! | [`OrSet`] | observed-remove set without tombstones |
//! | [`Tombstone`] | tombstone |
//! | [`SessionFragment`] | delta state |
//!
//! This crate has no clock, randomness, task or socket. Callers pass the time ([`Time`]) and random
//! bytes as arguments.

mod attribute;
mod attribute_map;
mod attribute_ref;
mod clock;
#[doc(hidden)]
pub mod compact;
mod counter;
mod delta;
mod device;
mod edit;
mod everybody;
mod expiry;
mod id;
mod limits;
mod name;
mod overflow;
mod packing;
mod refresh_token;
pub mod reserved;
mod set;
mod side;
mod state;
mod time;
mod timestamp;
mod token;
mod value;
mod version;

pub use attribute::{Attribute, AttributeKind, AttributeValue};
pub use attribute_map::AttributeMap;
pub use clock::HybridClock;
pub use counter::{PnCounter, WriterTotals};
pub use delta::{Delta, DeltaBody, MissingBase, SessionFragment};
pub use edit::{Edit, EditError};
pub use everybody::{Population, is_state_of_port};
pub use expiry::{purge_after, touch_granularity_ms};
pub use id::{IdPrefix, Incarnation, ParseIdError, SessionId, SessionKey, Slot};
pub use limits::{
    ABSOLUTE_TIMEOUT_MS_MAX, ATTRIBUTES_MAX, NAME_BYTES_MAX, RECORD_ATTRIBUTES_MAX,
    RECORD_BYTES_MAX, RECORD_LIFE_MS_MAX, ROLLING_LIFE_MS, SESSION_BYTES_MAX, SKEW_MS_MAX,
    SessionLimits, TOKEN_ENTRIES_MAX, USER_NAME_BYTES_MAX,
};
pub use name::{AttributeName, NameError, UserName};
pub use refresh_token::{RefreshSecret, RefreshVerdict, StoredRefreshToken};
pub use set::OrSet;
pub use side::{Side, SideStanding};
pub use state::{EndReason, RECORD_USER_PREFIX, Session, SessionHeader, SessionState, Tombstone};
pub use time::Time;
pub use timestamp::{HybridTime, Timestamp};
pub use token::{TokenError, TokenKeys, VersionToken};
pub use value::EncodedValue;
pub use version::{UnsortedEntries, VersionVector};
