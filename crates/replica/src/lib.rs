//! Web sessions that the nodes of a service share. Embed this crate, and any node can answer any
//! request.
//!
//! A request edits its own copy of a [`Session`] without waiting, and commits all edits at once.
//! Programs without HTTP use [`Replica::open`] and [`Session::save`].
//!
#![cfg_attr(feature = "axum", doc = include_str!("web/overview.md"))]
#![cfg_attr(feature = "axum", doc = "\n# Example\n\n```no_run")]
#![cfg_attr(feature = "axum", doc = include_str!("../examples/counter.rs"))]
#![cfg_attr(feature = "axum", doc = "```")]
#![warn(unnameable_types)]

mod cluster;
pub mod config;
mod error;
mod fatal;
mod former_names;
pub mod limits;
#[cfg(feature = "local")]
mod local;
mod machine;
#[doc(hidden)]
pub mod operate;
mod persistence;
mod read_mostly;
mod refusals;
mod replica;
mod runtime;
mod secrets;
mod session;
mod signal;
mod start;
mod status;
mod system;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "axum")]
mod web;

#[doc(hidden)]
pub use ::session::reserved;
pub use ::session::{
    AttributeKind, AttributeName, EditError, EndReason, IdPrefix, NameError, ParseIdError,
    SessionId, SessionKey, UserName,
};
pub use cluster::meters::MeterStatus;
pub use config::Config;
#[cfg(feature = "axum")]
pub use error::ServeError;
pub use error::{
    CommitError, Error, OpenError, ReadError, RefreshError, Result, StartError, StopError,
    WriteError,
};
#[expect(deprecated, reason = "exported for the programs that still use them")]
pub use former_names::{Kind, Name, Report, User};
pub use persistence::{PersistenceStatus, RestoreStatus};
pub use protocol::wire::WIRE_VERSION;
pub use protocol::{Ack, AckReport};
pub use refusals::RefusalStatus;
pub use replica::Replica;
#[cfg(feature = "keyspace")]
#[doc(hidden)]
pub use replica::keyspace;
pub use session::Session;
pub use session::events::{SessionEvent, SessionEventKind, SessionEvents};
pub use session::key::{Codec, Counter, IntoValue, Json, JsonError, Key, Raw, Register, Set};
pub use session::plan::Attributes;
pub use session::refresh_token::{RefreshToken, Refreshed};
pub use session::sign_in::SignIn;
pub use session::users::{EndedAll, ParseHandleError, SessionHandle, SessionSummary};
pub use signal::shutdown_signal;
pub use status::health::Health;
pub use status::network::{LaneStatus, NetworkStatus};
pub use status::risks::{Risk, RiskKind};
pub use status::{MemberStatus, PeerStatus, Status};
#[cfg(feature = "local")]
pub use transport::issue::IssueError;
#[cfg(feature = "axum")]
pub use web::{
    AuthUser, Csrf, FailedRequest, LoginSession, SameOriginLayer, SameOriginService, SessionLayer,
    SessionService, long_poll,
};

/// Compiles the code of the guides, and runs their tests.
#[cfg(all(doctest, feature = "testing"))]
#[doc = include_str!("../../../docs/use/guide.md")]
#[doc = include_str!("../../../docs/use/apis.md")]
#[doc = include_str!("../../../docs/use/devices.md")]
#[doc = include_str!("../../../docs/use/frameworks.md")]
#[doc = include_str!("../../../docs/use/how-to.md")]
#[doc = include_str!("../../../docs/use/timeouts.md")]
#[doc = include_str!("../../../docs/use/websockets.md")]
#[doc = include_str!("../../../docs/use/writes.md")]
struct Guide;
