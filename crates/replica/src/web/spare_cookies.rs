//! Cookies that keep a new anonymous session from displacing another session of its browser.
//!
//! A request without cookies does not prove that the browser has none. `SameSite` may have withheld
//! them, or a parallel response may be about to set them. Of two cookies with one name the browser
//! keeps the last, so whatever must survive needs a name of its own (decision 038).

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use session::{SessionId, SessionKey};

use super::cookies::{CookieWriter, Cookies};
use super::origin::Initiator;
use crate::config::{CookieSection, SameSite};
use crate::limits::{COOKIES_PER_NAME_MAX, ROTATION_MS};
use crate::replica::Replica;
use crate::session::{Session, form_key};

/// Form cookies that a browser keeps, and that a response deletes: more than the tabs that people
/// open at once, and few enough for the 4 kB that nginx allows the headers of a response.
const FORMS_MAX: usize = 16;

/// Characters of its key that make the name of a form cookie unique: 36 bits.
const FORM_NAME_CHARACTERS: usize = 6;

/// The settings of the spare cookies. No configured name and no namespace contains `~`.
#[derive(Clone)]
pub(super) struct SpareSettings {
    /// `ID.TOKEN` of the last sign-in.
    login: String,
    /// Shows that the anonymous session in the session cookie came from a request that lacked the
    /// last sign-in. Only then does `login` count: release 83c7cfb5 leaves it behind at a logout.
    anonymous: String,
    /// `ID.TOKEN` of an anonymous session that a request of another site has started.
    guest: String,
    /// The prefix of cookies that each hold the form key of a new anonymous session.
    form: String,
    /// Links of other sites must bring the form cookies, or nothing would limit their number.
    form_writer: CookieWriter,
    /// True if a session with attributes can be a guest too.
    pub(super) keeps_user: bool,
}

impl SpareSettings {
    pub(super) fn new(section: &CookieSection) -> Self {
        let name = &section.name;
        let mut for_forms = section.clone();
        if section.same_site == SameSite::Strict {
            for_forms.same_site = SameSite::Lax;
        }
        Self {
            login: format!("{name}~login"),
            anonymous: format!("{name}~anonymous"),
            guest: format!("{name}~guest"),
            form: format!("{name}~form-"),
            form_writer: CookieWriter::new(&for_forms),
            keeps_user: false,
        }
    }
}

/// The spare cookies of one request.
pub(super) struct SpareCookies<'r> {
    pub(super) replica: &'r Replica,
    pub(super) settings: &'r SpareSettings,
    pub(super) writer: &'r CookieWriter,
    pub(super) sent: &'r Cookies,
    pub(super) initiator: Initiator,
    pub(super) is_method_safe: bool,
}

impl<'r> SpareCookies<'r> {
    /// True if one of these cookies names a session.
    pub(super) fn name_a_session(&self) -> bool {
        self.login().is_some() || self.guest().is_some()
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
        let (key, known_login) = self.text_of(&self.settings.anonymous)?.split_once('.')?;
        let is_displaced = known_login != encoded_form_key(&id)
            && self.session_cookie_ids().any(|named| encoded_form_key(&named) == key);
        if !is_displaced {
            return None;
        }
        let session = self.replica.open_for_login(id, Some(version_token)).await;
        session.is_signed_in().then_some(session)
    }

    /// The guest is the newer session. It replaces `named` if it has attributes, such as the code
    /// from a link in a mail. A mere form is not worth the loss of a cart.
    async fn open_guest(&self, named: &Session) -> Option<Session> {
        let (id, version_token) = self.guest().filter(|_| !named.working().is_just_replaced())?;
        let guest = self.replica.open_for_login(id, Some(version_token)).await;
        let counts = if named.exists() {
            !guest.names().is_empty()
        } else {
            guest.exists() || guest.working().is_just_replaced()
        };
        (counts && !guest.is_signed_in()).then_some(guest)
    }

    /// True if `session` comes from one of these cookies.
    pub(super) fn have_led_to(&self, session: &Session) -> bool {
        let mut sessions = self.other_login().into_iter().chain(self.guest());
        sessions.any(|(id, _)| Some(id) == session.id())
    }

    /// Lets `session` accept the forms of the other sessions that its browser was given. These
    /// cookies may be planted, so for a user the browser must also confirm the origin of the form.
    pub(super) fn accept_forms(&self, session: &Session) {
        let mut working = session.working();
        let is_accepted = match self.initiator {
            Initiator::SameOrigin => true,
            Initiator::Unknown => working.user().is_none() && !working.found.is_unavailable(),
            Initiator::SameSite | Initiator::CrossSite => false,
        };
        if is_accepted && (working.found.exists() || working.found.replaced_id().is_some()) {
            let decode = |(_, key)| URL_SAFE_NO_PAD.decode::<&str>(key).ok()?.try_into().ok();
            let guest = self.guest().map(|(id, _)| form_key::of_id(&id));
            let keys = self.forms().filter_map(decode).map(SessionKey);
            working.forms.other_keys = keys.chain(guest).collect();
        }
    }

    /// Keeps the form of this response valid if a parallel request replaces its session.
    pub(super) fn keep_form(&self, session: &Session, headers: &mut HeaderMap) {
        let working = session.working();
        let Some(id) = working.found.id().filter(|_| !working.found.is_unavailable()) else {
            return;
        };
        let header = &working.data.header;
        let now = self.replica.repository.now();
        let is_new = header.user.is_none() && now.since(header.created.hlc.time()) < ROTATION_MS;
        // With forms or parallel frames, another site could fill the browser with these cookies.
        let may_flood = self.initiator == Initiator::CrossSite
            && (!self.is_method_safe || self.same_site() == SameSite::None);
        if !is_new || may_flood || working.forms.is_refused {
            return;
        }
        let key = encoded_form_key(id);
        if self.forms().any(|(_, sent)| sent == key) {
            return;
        }
        let SpareSettings { form, form_writer, .. } = self.settings;
        // Browsers send the oldest cookie first.
        if let Some((oldest, _)) = self.forms().next().filter(|_| self.forms().count() == FORMS_MAX)
        {
            form_writer.delete(headers, oldest);
        }
        form_writer.set(headers, &[form, &key[..FORM_NAME_CHARACTERS]].concat(), &key, None);
    }

    /// True if the new `session` must leave alone the cookies that `SameSite` may have withheld. A
    /// sign-in, a renewal and a sign-out are meant to replace them, and attributes may be the result
    /// of a login.
    pub(super) fn is_guest(&self, session: &Session) -> bool {
        let may_yield =
            self.are_withheld() && (self.settings.keeps_user || session.names().is_empty());
        let working = session.working();
        may_yield
            && !self.has_session_cookie()
            && working.user().is_none()
            && !working.plan.has_new_id
            && !working.done.has_signed_out
    }

    pub(super) fn set_guest(&self, id: &str, version_token: &str, headers: &mut HeaderMap) {
        self.writer.set(headers, &self.settings.guest, &[id, version_token].join("."), None);
    }

    /// Updates the spare cookies for a response that sets or deletes the session cookie.
    pub(super) fn follow(&self, session: &Session, version_token: &str, headers: &mut HeaderMap) {
        let SpareSettings { login, anonymous, guest, form_writer, .. } = self.settings;
        let is_signed_in = session.working().user().is_some();
        let has_signed_out = session.working().done.has_signed_out;
        let is_from_spare = self.have_led_to(session);
        match session.id().filter(|_| is_signed_in) {
            // This response may be late, and must not replace the copy of a newer sign-in.
            Some(_) if is_from_spare => {}
            Some(id) => {
                let value = [&id.to_cookie(), version_token].join(".");
                self.writer.set(headers, login, &value, session.cookie_age());
            }
            None if has_signed_out || (self.login().is_some() && !self.has_session_cookie()) => {
                self.writer.delete(headers, login);
            }
            None => {}
        }
        match session.id().filter(|_| !is_signed_in && !has_signed_out && self.sees_login()) {
            Some(id) => {
                let known_login = self.login().map(|(id, _)| encoded_form_key(&id));
                let value = [encoded_form_key(&id), known_login.unwrap_or_default()].join(".");
                self.writer.set(headers, anonymous, &value, None);
            }
            None if has_signed_out || self.text_of(anonymous).is_some() => {
                self.writer.delete(headers, anonymous);
            }
            None => {}
        }
        if has_signed_out || self.guest().is_some() {
            self.writer.delete(headers, guest);
        }
        if !is_from_spare {
            self.forms().for_each(|(name, _)| form_writer.delete(headers, name));
        }
    }

    /// False if the browser may have a `~login` that `SameSite` has withheld.
    fn sees_login(&self) -> bool {
        // Over plain HTTP, a link on another site looks like a bookmark.
        let is_unsure =
            self.initiator == Initiator::Unknown && self.same_site() == SameSite::Strict;
        !is_unsure && !self.are_withheld()
    }

    fn are_withheld(&self) -> bool {
        self.initiator == Initiator::CrossSite
            && match self.same_site() {
                SameSite::Strict => true,
                SameSite::Lax => !self.is_method_safe,
                SameSite::None => false,
            }
    }

    fn same_site(&self) -> SameSite {
        self.replica.cookie().same_site
    }

    fn has_session_cookie(&self) -> bool {
        self.sent.values(&self.replica.cookie().name).next().is_some()
    }

    fn session_cookie_ids(&self) -> impl Iterator<Item = SessionId> {
        let values = self.sent.values(&self.replica.cookie().name).take(COOKIES_PER_NAME_MAX);
        values.filter_map(|value| str::from_utf8(value).ok()?.parse().ok())
    }

    /// The last sign-in, if the session cookie does not name it.
    pub(super) fn other_login(&self) -> Option<(SessionId, &'r str)> {
        self.login().filter(|(id, _)| self.session_cookie_ids().all(|named| named != *id))
    }

    fn login(&self) -> Option<(SessionId, &'r str)> {
        self.session_in(&self.settings.login)
    }

    fn guest(&self) -> Option<(SessionId, &'r str)> {
        self.session_in(&self.settings.guest)
    }

    fn session_in(&self, name: &'r str) -> Option<(SessionId, &'r str)> {
        let (id, version_token) = self.text_of(name)?.split_once('.')?;
        Some((id.parse().ok()?, version_token))
    }

    fn text_of(&self, name: &'r str) -> Option<&'r str> {
        str::from_utf8(self.sent.values(name).next()?).ok()
    }

    /// The names and values of the form cookies.
    fn forms(&self) -> impl Iterator<Item = (&'r str, &'r str)> {
        let length = self.settings.form.len() + FORM_NAME_CHARACTERS;
        let forms = self.sent.with_prefix(&self.settings.form);
        forms.filter(move |(name, _)| name.len() == length).take(FORMS_MAX)
    }
}

/// Names a session in a cookie, without giving access to it.
fn encoded_form_key(id: &SessionId) -> String {
    URL_SAFE_NO_PAD.encode(form_key::of_id(id).0)
}
