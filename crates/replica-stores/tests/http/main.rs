//! Applications with tower-sessions, axum-login and actix-identity that keep their sessions in a
//! replica.

#![expect(clippy::unwrap_used, reason = "a failure in a helper fails the test")]

mod acceptance;
mod actix_identity;
mod axum_login;
mod browsers;
mod features;
mod logins;
mod restores;
mod scripted;
mod sequences;
mod streams;
mod support;
