//! Cookies that keep a new anonymous session from displacing another session of its browser.
//!
//! A request without cookies does not prove that the browser has none. `SameSite` may have withheld
//! them, or a parallel response may be about to set them. Of two cookies with one name the browser
//! keeps the last, so whatever must survive needs a name of its own (decision 038).

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use session::{SessionId, SessionKey};

use super::client::{FORM_NAME_CHARACTERS, FORMS_MAX};
use super::{Client, CookieKind, Initiator, Reply, SentCookies};
use crate::config::SameSite;
use crate::limits::ROTATION_MS;
use crate::session::Session;
use crate::session::repository::Repository;
use crate::session::working_copy::WorkingCopy;
use crate::session::working_copy::form_key;

/// The spare cookies of one request.
pub(super) struct SpareCookies<'r> {
    pub(super) repository: &'r Arc<Repository>,
    pub(super) client: &'r Client,
    pub(super) sent: &'r SentCookies,
}

impl Client {
    pub(super) const fn spare_cookies<'r>(
        &'r self,
        repository: &'r Arc<Repository>,
    ) -> SpareCookies<'r> {
        SpareCookies { repository, client: self, sent: &self.cookies }
    }
}

impl<'r> SpareCookies<'r> {
    /// True if one of these cookies names a session that may count instead of `named`.
    pub(super) fn may_replace(&self, named: &WorkingCopy) -> bool {
        self.client.has_spare_cookies
            && named.user().is_none()
            && !named.found.is_unavailable()
            && (self.login().is_some() || self.guest().is_some())
    }

    /// The session that counts instead of `named`, the anonymous or missing session of the session
    /// cookie. The response puts it into that cookie.
    pub(super) async fn open_instead_of(&self, named: &Session) -> Option<Session> {
        let session = match self.open_displaced_login().await {
            Some(session) => session,
            None => self.open_guest(named).await?,
        };
        if session.exists() && session.is_available() {
            session.working().note_stale_id();
        }
        Some(session)
    }

    async fn open_displaced_login(&self) -> Option<Session> {
        let (id, version_token) = self.other_login()?;
        let (key, known_login) = self.sent.anonymous.as_ref()?.split_once('.')?;
        let is_displaced = known_login != encoded_form_key(&id)
            && self.sent.ids.iter().any(|named| encoded_form_key(named) == key);
        if !is_displaced {
            return None;
        }
        let session = Session::open(self.repository, id, Some(version_token)).await;
        session.is_signed_in().then_some(session)
    }

    /// The guest is the newer session. It replaces `named` if it has attributes, such as the code
    /// from a link in a mail. `named` stays if the guest has only a CSRF token.
    async fn open_guest(&self, named: &Session) -> Option<Session> {
        let (id, version_token) = self.guest().filter(|_| !named.working().is_just_replaced())?;
        let guest = Session::open(self.repository, id, Some(version_token)).await;
        let counts = if named.exists() {
            !guest.names().is_empty()
        } else {
            guest.exists() || guest.working().is_just_replaced()
        };
        (counts && !guest.is_signed_in()).then_some(guest)
    }

    /// For a signed-in user: the session that a request of another site has started beside theirs.
    pub(super) async fn open_guest_beside(&self) -> Option<Session> {
        let (id, version_token) = self.guest()?;
        let guest = Session::open(self.repository, id, Some(version_token)).await;
        (!guest.is_signed_in()).then_some(guest)
    }

    /// True if the session comes from one of these cookies.
    pub(super) fn have_led_to(&self, working: &WorkingCopy) -> bool {
        let mut sessions = self.other_login().into_iter().chain(self.guest());
        sessions.any(|(id, _)| Some(&id) == working.found.id())
    }

    /// Lets the session accept the forms of the other sessions that its browser was given. These
    /// cookies may be planted, so for a user the browser must also confirm the origin of the form.
    pub(super) fn accept_forms(&self, working: &mut WorkingCopy) {
        let is_accepted = match self.client.initiator {
            Initiator::SameOrigin => true,
            Initiator::Unknown => working.user().is_none() && !working.found.is_unavailable(),
            Initiator::SameSite | Initiator::CrossSite => false,
        };
        if is_accepted
            && self.client.has_spare_cookies
            && (working.found.exists() || working.found.replaced_id().is_some())
        {
            for (_, key) in &self.sent.forms {
                let key = URL_SAFE_NO_PAD.decode(key).ok().and_then(|key| key.try_into().ok());
                working.forms.other_keys.extend(key.map(SessionKey));
            }
            if let Some((guest, _)) = self.guest() {
                working.forms.other_keys.push(form_key::of_id(&guest));
            }
        }
    }

    /// Keeps the form of this response valid if a parallel request replaces its session.
    pub(super) fn keep_form(&self, working: &WorkingCopy, reply: &mut Reply) {
        let Some(id) = working.found.id().filter(|_| !working.found.is_unavailable()) else {
            return;
        };
        let header = &working.data.header;
        let now = self.repository.now();
        let is_new = header.user.is_none() && now.since(header.created.hlc.time()) < ROTATION_MS;
        // With forms or parallel frames, another site could fill the browser with these cookies.
        let may_flood = self.client.initiator == Initiator::CrossSite
            && (!self.client.is_method_safe || self.same_site() == SameSite::None);
        if !self.client.has_spare_cookies || !is_new || may_flood || working.forms.is_refused {
            return;
        }
        let key = encoded_form_key(id);
        let forms = &self.sent.forms;
        if forms.iter().any(|(_, sent)| *sent == key) {
            return;
        }
        // Browsers send the oldest cookie first.
        if forms.len() == FORMS_MAX
            && let Some((oldest, _)) = forms.first()
        {
            reply.delete(CookieKind::Form(oldest.clone()));
        }
        reply.set(CookieKind::Form(key[..FORM_NAME_CHARACTERS].to_owned()), key, None);
    }

    /// True if the new session must leave alone the cookies that `SameSite` may have withheld. A
    /// sign-in, a renewal and a sign-out are meant to replace them, and the attributes of a link may
    /// be the result of a login.
    pub(super) fn is_guest(&self, working: &WorkingCopy) -> bool {
        let keeps_user = self.client.keeps_user || !self.client.is_method_safe;
        let may_yield = self.are_withheld() && (keeps_user || working.names().next().is_none());
        may_yield
            && self.client.has_spare_cookies
            && !self.sent.has_session_cookie()
            && working.user().is_none()
            && !working.plan.has_new_id
            && !working.done.has_signed_out
    }

    /// True if the handler has asked for a new id, which replaces a login that the request cannot see.
    pub(super) fn replaces_withheld(&self, working: &WorkingCopy) -> bool {
        working.plan.has_new_id && self.lacks_cookies()
    }

    /// True if `SameSite` has kept the browser from sending its session and its refresh token.
    pub(super) fn lacks_cookies(&self) -> bool {
        self.are_withheld() && !self.client.has_secret()
    }

    /// Updates the spare cookies for a response that sets or deletes the session cookie.
    pub(super) fn follow(
        &self,
        working: &WorkingCopy,
        id_cookie: &str,
        version_token: &str,
        max_age: Option<Duration>,
        reply: &mut Reply,
    ) {
        if !self.client.has_spare_cookies {
            return self.delete_all(reply);
        }
        let is_signed_in = working.user().is_some();
        let has_signed_out = working.done.has_signed_out;
        let is_from_spare = self.have_led_to(working);
        if is_signed_in && working.found.id().is_some() {
            // This response may be late, and must not replace the copy of a newer sign-in.
            if !is_from_spare {
                reply.set(CookieKind::Login, [id_cookie, version_token].join("."), max_age);
                self.name_device(working, max_age, reply);
            }
        } else if has_signed_out || self.replaces_withheld(working) {
            reply.delete(CookieKind::Login);
            self.forget_device(reply);
        } else if self.login().is_some() && !self.sent.has_session_cookie() {
            reply.delete(CookieKind::Login);
        }
        if !is_signed_in
            && !has_signed_out
            && self.sees_login()
            && let Some(id) = working.found.id()
        {
            let known_login = self.login().map(|(id, _)| encoded_form_key(&id));
            let value = [encoded_form_key(id), known_login.unwrap_or_default()].join(".");
            reply.set(CookieKind::Anonymous, value, None);
        } else if has_signed_out || self.sent.anonymous.is_some() {
            reply.delete(CookieKind::Anonymous);
        }
        // After a renewal, the user has yet to see its messages.
        let is_guest_unused = self.guest().is_some() && working.guest.is_none();
        if has_signed_out || is_guest_unused || self.replaces_withheld(working) {
            reply.delete(CookieKind::Guest);
        }
        if !is_from_spare {
            self.delete_forms(reply);
        }
    }

    /// Deletes the spare cookies that the browser still has from an earlier deploy.
    fn delete_all(&self, reply: &mut Reply) {
        for (kind, sent) in [
            (CookieKind::Login, &self.sent.login),
            (CookieKind::Anonymous, &self.sent.anonymous),
            (CookieKind::Guest, &self.sent.guest),
            (CookieKind::Device, &self.sent.device),
        ] {
            if sent.is_some() {
                reply.delete(kind);
            }
        }
        self.delete_forms(reply);
    }

    fn delete_forms(&self, reply: &mut Reply) {
        for (name, _) in &self.sent.forms {
            reply.delete(CookieKind::Form(name.clone()));
        }
    }

    /// False if the browser may have a `~login` that `SameSite` has withheld.
    fn sees_login(&self) -> bool {
        // Over plain HTTP, a link on another site looks like a bookmark.
        let is_unsure =
            self.client.initiator == Initiator::Unknown && self.same_site() == SameSite::Strict;
        !is_unsure && !self.are_withheld()
    }

    fn are_withheld(&self) -> bool {
        self.client.initiator == Initiator::CrossSite
            && match self.same_site() {
                SameSite::Strict => true,
                SameSite::Lax => !self.client.is_method_safe,
                SameSite::None => false,
            }
    }

    fn same_site(&self) -> SameSite {
        self.repository.cookie.same_site
    }

    /// The last sign-in, if the session cookie does not name it.
    pub(super) fn other_login(&self) -> Option<(SessionId, &'r str)> {
        self.login().filter(|(id, _)| !self.sent.ids.contains(id))
    }

    fn login(&self) -> Option<(SessionId, &'r str)> {
        session_in(self.sent.login.as_ref()?)
    }

    fn guest(&self) -> Option<(SessionId, &'r str)> {
        session_in(self.sent.guest.as_ref()?)
    }
}

/// Reads `ID.TOKEN`.
fn session_in(value: &str) -> Option<(SessionId, &str)> {
    let (id, version_token) = value.split_once('.')?;
    Some((id.parse().ok()?, version_token))
}

/// Names a session in a cookie, without giving access to it.
fn encoded_form_key(id: &SessionId) -> String {
    URL_SAFE_NO_PAD.encode(form_key::of_id(id).0)
}
