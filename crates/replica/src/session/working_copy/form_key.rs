//! The keys for which CSRF tokens are signed: one follows the session id, one the signed-in device.

use session::reserved::RENEWED;
use session::{SessionId, SessionKey};
use sha2::{Digest as _, Sha256};

use crate::session::working_copy::WorkingCopy;

/// The key for the forms of the session with this id.
pub(in crate::session) fn of_id(id: &SessionId) -> SessionKey {
    derive("form of ", id.to_cookie().as_bytes())
}

/// The key for the forms of all sessions that a refresh token starts.
#[cfg(feature = "axum")]
pub(in crate::session) fn of_refresh_token(key: SessionKey) -> SessionKey {
    derive("form of the device ", &key.0)
}

/// The key that the session has inherited from the ids before it.
pub(in crate::session) fn inherited(working: &WorkingCopy) -> Option<SessionKey> {
    working.data.attributes.register(RENEWED)?.try_into().ok().map(SessionKey)
}

/// The key that a renewal passes on: that of the first id since the sign-in. Whoever has planted an
/// anonymous id, or is signed out by `sign_out_others`, may know its CSRF token.
pub(in crate::session) fn to_pass_on(working: &WorkingCopy) -> Option<SessionKey> {
    if working.user().is_none() || working.plan.end_others_of.is_some() {
        return None;
    }
    inherited(working).or_else(|| working.found.id().map(of_id))
}

/// Derives a separate signing key, so that a version token is never valid as a CSRF token.
fn derive(purpose: &str, source: &[u8]) -> SessionKey {
    let hash = Sha256::new().chain_update(purpose).chain_update(source).finalize();
    SessionKey(std::array::from_fn(|index| hash[index]))
}
