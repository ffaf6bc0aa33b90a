//! Cookies that keep a new anonymous session from displacing another session of its browser.
//!
//! A request without cookies does not prove that the browser has none. `SameSite` may have withheld
//! them, or a parallel response may be about to set them. Of two cookies with one name the browser
//! keeps the last, so whatever must survive needs a name of its own (decision 038).

use axum::http::{HeaderMap, Method};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use session::{SessionId, SessionKey};

use super::cookies::{CookieWriter, Cookies};
use super::origin::Initiator;
use crate::config::{CookieSection, SameSite};
use crate::limits::ROTATION_MS;
use crate::replica::Replica;
use crate::session::{Session, form_key};

/// Form cookies that a request checks, and that a response deletes: more than the tabs that people
/// open at once, and few enough for the 4 kB that nginx allows the headers of a response.
const FORMS_MAX: usize = 16;

/// Characters of its key that make the name of a form cookie unique: 36 bits.
const FORM_NAME_CHARACTERS: usize = 6;

/// The names of the spare cookies. No configured name and no namespace contains `~`.
#[derive(Clone)]
pub(super) struct SpareNames {
    /// `ID.TOKEN` of the last sign-in. It counts if the session cookie names no signed-in session.
    login: String,
    /// `ID.TOKEN` of a session that a request of another site has started. It counts if the browser
    /// has no other session.
    guest: String,
    /// The prefix of cookies that each hold the form key of a new anonymous session.
    form: String,
}

impl SpareNames {
    pub(super) fn new(CookieSection { name, .. }: &CookieSection) -> Self {
        Self {
            login: format!("{name}~login"),
            guest: format!("{name}~guest"),
            form: format!("{name}~form-"),
        }
    }
}

/// True if `SameSite` keeps the cookies out of such a request, although its response can set them.
pub(super) fn are_withheld(section: &CookieSection, initiator: Initiator, method: &Method) -> bool {
    initiator == Initiator::CrossSite
        && match section.same_site {
            SameSite::Strict => true,
            SameSite::Lax => !method.is_safe(),
            SameSite::None => false,
        }
}

/// The spare cookies of one request.
pub(super) struct SpareCookies<'r> {
    pub(super) replica: &'r Replica,
    pub(super) names: &'r SpareNames,
    pub(super) writer: &'r CookieWriter,
    pub(super) sent: &'r Cookies,
    pub(super) initiator: Initiator,
}

impl<'r> SpareCookies<'r> {
    /// True if one of these cookies names a session.
    pub(super) fn name_a_session(&self) -> bool {
        self.login().is_some() || self.guest().is_some()
    }

    /// The session that counts instead of `named`, the anonymous or missing session of the session
    /// cookie. The response puts it into that cookie.
    pub(super) async fn open_instead_of(&self, named: &Session) -> Option<Session> {
        let mut found = None;
        // A session cookie that was deleted, and not replaced, means a logout.
        if let Some((id, token)) = self.displaced_login().filter(|_| self.has_session_cookie()) {
            let session = self.replica.open_for_login(id, Some(token)).await;
            found = session.is_signed_in().then_some(session);
        }
        let is_missing = !named.exists() && !named.working().is_just_replaced();
        if let Some((id, token)) = self.guest().filter(|_| is_missing && found.is_none()) {
            let session = self.replica.open_for_login(id, Some(token)).await;
            if !session.is_available() || session.working().is_just_replaced() {
                return Some(session);
            }
            found = session.exists().then_some(session);
        }
        found.inspect(|session| {
            let mut working = session.working();
            working.is_client_id_stale = true;
            working.client_token = None;
        })
    }

    /// True if `session` comes from one of these cookies.
    pub(super) fn have_led_to(&self, session: &Session) -> bool {
        let mut sessions = self.displaced_login().into_iter().chain(self.guest());
        sessions.any(|(id, _)| Some(id) == session.id())
    }

    /// Lets `session` accept the forms of the other sessions that its browser was given. These
    /// cookies may be planted, so for a user the browser must also confirm the origin of the form.
    pub(super) fn accept_forms(&self, session: &Session) {
        let mut working = session.working();
        let is_accepted = match self.initiator {
            Initiator::SameOrigin => true,
            Initiator::Unknown => working.user().is_none() && !working.is_unavailable,
            Initiator::SameSite | Initiator::CrossSite => false,
        };
        if is_accepted && (working.key.is_some() || working.replaced_id.is_some()) {
            let decode = |(_, key)| URL_SAFE_NO_PAD.decode::<&str>(key).ok()?.try_into().ok();
            let guest = self.guest().map(|(id, _)| form_key::of_id(&id));
            let keys = self.forms().filter_map(decode).map(SessionKey);
            working.other_form_keys = keys.chain(guest).collect();
        }
    }

    /// Keeps the form of this response valid if a parallel request replaces the session cookie.
    pub(super) fn keep_form(&self, session: &Session, headers: &mut HeaderMap) {
        let working = session.working();
        let Some(id) = working.id.as_ref().filter(|_| !working.is_unavailable) else { return };
        let header = &working.data.header;
        let now = self.replica.shared.driver.clock.cluster_time();
        let is_new = header.user.is_none() && now.since(header.created.hlc.time()) < ROTATION_MS;
        // Otherwise another site could fill the browser with these cookies.
        let is_embedded = self.initiator == Initiator::CrossSite
            && self.replica.cookie().same_site == SameSite::None;
        if !is_new || is_embedded || working.browser_token.is_form_refused {
            return;
        }
        let key = URL_SAFE_NO_PAD.encode(form_key::of_id(id).0);
        if self.forms().all(|(_, sent)| sent != key) {
            let name = [&self.names.form, &key[..FORM_NAME_CHARACTERS]].concat();
            self.writer.set(headers, &name, &key, None);
        }
    }

    /// Gives the browser a session without touching the one that it may have.
    pub(super) fn set_guest(&self, id: &str, token: &str, headers: &mut HeaderMap) {
        self.writer.set(headers, &self.names.guest, &[id, token].join("."), None);
    }

    /// Updates the spare cookies for a response that sets or deletes the session cookie.
    pub(super) fn follow(&self, session: &Session, id: &str, token: &str, headers: &mut HeaderMap) {
        // This response may be late, and must not replace the copy of a newer sign-in.
        if self.login().is_some_and(|(login, _)| login.to_cookie() == id) {
            return;
        }
        let is_signed_in = session.working().user().is_some();
        let has_signed_out = session.working().has_signed_out;
        if is_signed_in {
            let value = [id, token].join(".");
            self.writer.set(headers, &self.names.login, &value, session.cookie_age());
        } else if has_signed_out || (self.login().is_some() && !self.has_session_cookie()) {
            self.writer.delete(headers, &self.names.login);
        }
        if has_signed_out || self.guest().is_some() {
            self.writer.delete(headers, &self.names.guest);
        }
        for (name, _) in self.forms() {
            self.writer.delete(headers, name);
        }
    }

    pub(super) fn has_session_cookie(&self) -> bool {
        self.sent.values(&self.replica.cookie().name).next().is_some()
    }

    /// The last sign-in, if the session cookie names another session.
    pub(super) fn displaced_login(&self) -> Option<(SessionId, &'r str)> {
        self.login().filter(|(id, _)| !self.is_in_session_cookie(id))
    }

    fn is_in_session_cookie(&self, id: &SessionId) -> bool {
        let id = id.to_cookie();
        self.sent.values(&self.replica.cookie().name).any(|sent| sent == id.as_bytes())
    }

    fn login(&self) -> Option<(SessionId, &'r str)> {
        self.session_in(&self.names.login)
    }

    fn guest(&self) -> Option<(SessionId, &'r str)> {
        self.session_in(&self.names.guest)
    }

    fn session_in(&self, name: &'r str) -> Option<(SessionId, &'r str)> {
        let (id, token) = str::from_utf8(self.sent.values(name).next()?).ok()?.split_once('.')?;
        Some((id.parse().ok()?, token))
    }

    /// The names and values of the form cookies.
    fn forms(&self) -> impl Iterator<Item = (&'r str, &'r str)> {
        let length = self.names.form.len() + FORM_NAME_CHARACTERS;
        let forms = self.sent.with_prefix(&self.names.form);
        forms.filter(move |(name, _)| name.len() == length).take(FORMS_MAX)
    }
}
