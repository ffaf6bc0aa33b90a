//! The methods with which a handler signs in and out, and checks a login or a form.

#[cfg(feature = "axum")]
mod csrf;
pub(crate) mod sign_in;
mod signed_in_at;
mod stamp;
