//! Web sessions that the nodes of a service share. Embed this crate, and any node can answer any
//! request.
//!
//! Each instance of your service runs a *node*, and the nodes copy sessions to each other. You need
//! no Redis and no sticky routing, and users stay signed in when an instance crashes.
//!
//! The package is `replica-sessions`, and your code imports it as `replica`. It is made for axum
//! 0.8 on tokio. For tower-sessions and actix-session, add the package `replica-stores`. Programs
//! without HTTP use [`Replica::open`] and [`Session::save`].
//!
#![cfg_attr(feature = "axum", doc = include_str!("web/overview.md"))]
#![cfg_attr(feature = "axum", doc = "```no_run")]
#![cfg_attr(feature = "axum", doc = include_str!("../examples/counter.rs"))]
#![cfg_attr(feature = "axum", doc = "```")]
//!
//! # From one node to three
//!
//! `Replica::local()` runs alone. For a cluster, start each instance with
//! `Replica::start(Config::from_env()?)`; your handlers stay the same. Give all instances the same
//! secret, each other's addresses, which are called *seeds*, and a folder. This runs three instances
//! of a program `my-service` that takes its HTTP address as an argument, like the example:
//!
//! ```sh
//! export REPLICA__CLUSTER__SECRET=$(openssl rand -hex 32)
//! export REPLICA__CLUSTER__SEEDS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
//! export REPLICA__PERSISTENCE__DIR=$(mktemp -d)
//! export REPLICA__SESSION__COOKIE__SECURE=false
//! for n in 1 2 3; do
//!     REPLICA__NODE__LISTEN=127.0.0.1:700$n target/debug/my-service 127.0.0.1:808$n &
//! done
//! ```
//!
//! All three ports now show the same session, and you can kill any one instance. The last variable
//! lets the cookies work without HTTPS, and is only for local trials.
//!
//! On separate machines, set only the secret, the seeds and a lasting folder, and open UDP port 7001
//! between them. The module [`config`] explains the settings.
//!
//! # Cargo features
//!
//! | feature | default | what it adds |
//! |---|---|---|
//! | `axum` | yes | the layers, the extractors and `Replica::serve` |
//! | `local` | yes | `Replica::local`, a node without a configuration |
//! | `aws-lc-rs` | yes | encryption between nodes with aws-lc |
//! | `ring` | no | the same with ring |
//! | `testing` | no | the module `testing`: a browser, a cluster in one process, and a clock that you can move |
//!
//! You need one of `aws-lc-rs` and `ring`. If your program uses rustls, choose the same provider.
//! For ring, set `default-features = false` and `features = ["axum", "local", "ring"]`.
//!
//! Enable `testing` in your `[dev-dependencies]`. The examples on these pages need it for their
//! lines after "In a test". The feature `keyspace` is only for `replica-node`, and `next` does
//! nothing.
#![warn(unnameable_types)]

mod cluster;
pub mod config;
mod error;
mod fatal;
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
pub use persistence::{PersistenceStatus, RestoreStatus};
pub use protocol::wire::WIRE_VERSION;
pub use protocol::{Ack, AckReport};
pub use refusals::RefusalStatus;
pub use replica::Replica;
#[cfg(feature = "keyspace")]
#[doc(hidden)]
pub use replica::keyspace;
pub use session::Session;
pub use session::credentials::refresh_token::{RefreshToken, Refreshed};
pub use session::key::{
    Codec, Counter, IntoValue, Json, JsonError, Key, Messages, Raw, Register, Set,
};
pub use session::logins::sign_in::SignIn;
pub use session::users::events::{SessionEvent, SessionEventKind, SessionEvents};
pub use session::users::{EndedAll, ParseHandleError, SessionHandle, SessionSummary};
pub use session::working_copy::plan::Attributes;
pub use signal::{shutdown_signal, shutdown_signal_with};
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
