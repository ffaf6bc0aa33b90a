//! What a login has beside its session id: a refresh token, and the stamp of its password.

pub(super) mod refresh_cookie;
pub(crate) mod refresh_token;
mod repeats;
pub(super) mod stamp;
