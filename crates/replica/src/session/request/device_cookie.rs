//! The cookie that names the device of a login to a request from another site.
//!
//! Such a request must not get the session, or any site could act in it. But its sign-in replaces the
//! cookies of that session, so it must be able to end it (decision 038).

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use session::{SessionKey, VersionToken};
use sha2::{Digest as _, Sha256};

use super::spare_cookies::SpareCookies;
use super::{CookieKind, Reply};
use crate::config::SameSite;
use crate::session::credentials::refresh_token::linked_refresh_token;
use crate::session::working_copy::WorkingCopy;

impl SpareCookies<'_> {
    /// The device whose cookies the browser has withheld from this request. Only the response to a
    /// page load can replace them; a frame or a script of any site must sign nobody out.
    pub(super) fn withheld_device(&self) -> Option<SessionKey> {
        if self.client.loads_page && self.lacks_cookies() { self.sent_device() } else { None }
    }

    /// Updates the cookie for a response that gives a user a session id, which lasts for `max_age`.
    pub(super) fn name_device(
        &self,
        working: &WorkingCopy,
        max_age: Option<Duration>,
        reply: &mut Reply,
    ) {
        let Some(device) = working.device().filter(|_| self.has_device_cookie()) else {
            if self.sent.device.is_some() {
                reply.delete(CookieKind::Device);
            }
            return;
        };
        let refresh_age = reply.cookie(&CookieKind::RefreshToken).and_then(|cookie| cookie.max_age);
        // The cookie already lasts as long as the refresh token.
        if refresh_age.is_none()
            && linked_refresh_token(&working.data).is_some()
            && self.sent_device() == Some(device)
        {
            return;
        }
        let signature = self.repository.sign(self.signed_key(device), &VersionToken::default());
        let value = [URL_SAFE_NO_PAD.encode(device.0), signature].join(".");
        reply.set(CookieKind::Device, value, max_age.max(refresh_age));
    }

    /// The login has ended. The browser may have the cookie under a former name.
    pub(super) fn forget_device(&self, reply: &mut Reply) {
        if self.has_device_cookie() || self.sent.device.is_some() || self.client.former.is_some() {
            reply.delete(CookieKind::Device);
        }
    }

    /// Browsers accept `SameSite=None` only with `Secure`. If all cookies have it, none is withheld.
    fn has_device_cookie(&self) -> bool {
        self.repository.cookie.secure && self.repository.cookie.same_site != SameSite::None
    }

    fn sent_device(&self) -> Option<SessionKey> {
        let (device, signature) = self.sent.device.as_ref()?.split_once('.')?;
        let device = SessionKey(URL_SAFE_NO_PAD.decode(device).ok()?.try_into().ok()?);
        self.repository.verify(self.signed_key(device), signature).map(|_| device)
    }

    /// The key of a device follows from a handle, which is no secret. So the cookie is signed, for
    /// one application or tenant.
    fn signed_key(&self, device: SessionKey) -> SessionKey {
        let hash = Sha256::new().chain_update("cookie of the device ").chain_update(device.0);
        let hash = hash.chain_update(self.repository.namespace.name()).finalize();
        SessionKey(std::array::from_fn(|index| hash[index]))
    }
}
