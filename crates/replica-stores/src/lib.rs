//! Stores for [tower-sessions](https://docs.rs/tower-sessions) and
//! [actix-session](https://docs.rs/actix-session) that replicate the sessions to every node of a
//! service. Your application keeps its handlers, and changes its store:
//!
//! ```
//! use replica::Replica;
//! use replica_stores::ReplicaStore;
//! use tower_sessions::SessionManagerLayer;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let replica = Replica::local().await?; // for a cluster: Replica::start
//! let store = ReplicaStore::new(&replica); // was: MemoryStore::default()
//! let sessions = store.layer(SessionManagerLayer::new(store.clone()));
//! # Ok(())
//! # }
//! ```
//!
//! The examples are whole applications with passwords: `cargo run -p replica-stores --example
//! axum_login`, or `actix_identity`.
//!
//! | your application uses | feature |
//! |---|---|
//! | tower-sessions 0.15, axum-login 0.19 | `tower-sessions` (default) |
//! | actix-session 0.12, actix-identity 0.10 | `actix-session` |
//!
//! Unlike a store that writes whole records, [`ReplicaStore`] writes only the entries that a
//! request has changed, so parallel requests keep each other's writes. A request that is still
//! running at logout does not bring the session back.

#![warn(unnameable_types)]

#[cfg(feature = "actix-session")]
mod actix;
mod caching;
mod changes;
mod cookies;
mod late_logout;
mod marks;
mod request;
mod route;
mod store;
#[cfg(feature = "tower-sessions")]
mod tower;
mod user;

#[cfg(feature = "tower-sessions")]
pub use self::tower::layer::{StoreInnerService, StoreLayer, StoreService};
#[cfg(feature = "actix-session")]
pub use actix::middleware::{StoreMiddleware, StoreMiddlewareService};
pub use store::ReplicaStore;
