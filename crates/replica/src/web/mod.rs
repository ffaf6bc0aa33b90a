//! Integration with axum: the layer with cookies and commits, the extractors, and error responses.
//! No other module depends on HTTP.

mod body_use;
mod connection;
mod cookies;
mod csrf;
mod error;
mod event_stream;
mod extract;
mod grpc;
mod head;
mod health;
mod layer;
mod listener;
mod long_poll;
mod other_tenants;
mod refused_cookies;
mod repeat;
mod request;
mod same_origin;
mod serve;
mod tenant_cache;
#[cfg(test)]
mod troubleshooting_tests;

pub use csrf::Csrf;
pub use error::FailedRequest;
pub use extract::{AuthUser, LoginSession};
pub use layer::{SessionLayer, SessionService};
pub use long_poll::long_poll;
pub use same_origin::{SameOriginLayer, SameOriginService};
