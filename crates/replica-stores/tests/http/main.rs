//! Applications with tower-sessions, axum-login and actix-identity that keep their sessions in a
//! replica.

#![expect(clippy::unwrap_used, reason = "a failure in a helper fails the test")]

mod acceptance;
mod actix_identity;
mod axum_login;
mod browsers;
mod entries;
mod features;
mod lifetimes;
mod logins;
mod logouts;
mod minority;
#[path = "../../../replica/tests/loopback/relay.rs"]
mod relay;
mod restores;
mod routes;
mod scripted;
mod sequences;
mod sites;
mod streams;
mod support;
mod warnings;
