//! What the web layer hands in: the cookies of a request, and where it comes from.

use std::ops::Deref;

use session::SessionId;
use smallvec::SmallVec;

use crate::limits::COOKIES_PER_NAME_MAX;

/// Form cookies that a browser keeps, and that a response deletes: more than the tabs that people
/// open at once, and few enough for the 4 kB that nginx allows the headers of a response.
pub(super) const FORMS_MAX: usize = 16;

/// Characters of its key that make the name of a form cookie unique: 36 bits.
pub(super) const FORM_NAME_CHARACTERS: usize = 6;

/// All that a request says about its session.
pub(crate) struct Client {
    pub(crate) cookies: SentCookies,
    /// The cookies with the names from before a change of the configuration.
    pub(crate) former: Option<Box<SentCookies>>,
    /// Further cookies whose names differ from ours by `__Host-`. They give no access here, but
    /// would under another configuration, so a logout ends their sessions.
    pub(crate) dormant: Option<Box<SentCookies>>,
    pub(crate) carrier: Carrier,
    pub(crate) initiator: Initiator,
    /// False for a program.
    pub(crate) is_browser: bool,
    /// True if the browser says that the response becomes the page of a tab.
    pub(crate) loads_page: bool,
    pub(crate) is_method_safe: bool,
    /// True if attributes that a link of another site sets do not displace a user.
    pub(crate) keeps_user: bool,
    pub(crate) has_spare_cookies: bool,
}

impl Client {
    /// True if a cookie may lead to a session.
    pub(crate) fn has_secret(&self) -> bool {
        self.cookies.has_secret() || self.former.as_ref().is_some_and(|former| former.has_secret())
    }
}

/// How the client holds its session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Carrier {
    Cookies,
    Header,
}

/// Who has caused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Initiator {
    /// The user, as with a bookmark, or a client that does not say.
    Unknown,
    SameOrigin,
    /// A page on another subdomain or port.
    SameSite,
    /// A page of another site. Without `Sec-Fetch-Site`, of any other origin.
    CrossSite,
}

/// One of our cookies, whatever name the configuration gives it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum CookieKind {
    Id,
    VersionToken,
    RefreshToken,
    /// `ID.TOKEN` of the last sign-in.
    Login,
    /// Shows that the anonymous session in the session cookie came from a request that lacked the
    /// last sign-in. Only then does `Login` count: release 83c7cfb5 leaves it behind at a logout.
    Anonymous,
    /// `ID.TOKEN` of an anonymous session that a request of another site has started.
    Guest,
    /// The signed key of the device. Requests of other sites bring it too.
    Device,
    /// How often the browser was told to repeat a request with a replaced id.
    Repeats,
    /// The form key of a new anonymous session. The name of the cookie ends with this text.
    Form(String),
}

/// The text of a version token. Every request has one, so a usual token needs no allocation.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct TokenText(SmallVec<u8, 128>);

impl Deref for TokenText {
    type Target = str;

    fn deref(&self) -> &str {
        text(&self.0)
    }
}

/// The value of a cookie; empty unless it is UTF-8. An empty text is just as invalid.
fn text(value: &[u8]) -> &str {
    str::from_utf8(value).unwrap_or_default()
}

/// The values of our cookies, in the order of the browser: the closest path first.
#[derive(Default)]
pub(crate) struct SentCookies {
    pub(super) ids: SmallVec<SessionId, 1>,
    /// The number of session cookies whose value is no id.
    pub(super) invalid_ids: usize,
    pub(super) version_tokens: SmallVec<TokenText, 1>,
    pub(super) refresh_tokens: Vec<String>,
    pub(super) login: Option<String>,
    pub(super) anonymous: Option<String>,
    pub(super) guest: Option<String>,
    pub(super) device: Option<String>,
    pub(super) repeats: Option<String>,
    /// The end of the name and the value of each form cookie.
    pub(super) forms: Vec<(String, String)>,
}

impl SentCookies {
    /// Takes the next cookie of the request, unless there are too many of its kind.
    pub(crate) fn add(&mut self, kind: CookieKind, value: &[u8]) {
        match kind {
            CookieKind::Id if self.ids.len() < COOKIES_PER_NAME_MAX => {
                match SessionId::from_cookie(value) {
                    Ok(id) => self.ids.push(id),
                    Err(_) => self.invalid_ids += 1,
                }
            }
            CookieKind::VersionToken if self.version_tokens.len() < COOKIES_PER_NAME_MAX => {
                self.version_tokens.push(TokenText(SmallVec::from(value)));
            }
            CookieKind::RefreshToken if self.refresh_tokens.len() < COOKIES_PER_NAME_MAX => {
                self.refresh_tokens.push(text(value).to_owned());
            }
            CookieKind::Login if self.login.is_none() => self.login = Some(text(value).to_owned()),
            CookieKind::Anonymous if self.anonymous.is_none() => {
                self.anonymous = Some(text(value).to_owned());
            }
            CookieKind::Guest if self.guest.is_none() => self.guest = Some(text(value).to_owned()),
            CookieKind::Device if self.device.is_none() => {
                self.device = Some(text(value).to_owned());
            }
            CookieKind::Repeats if self.repeats.is_none() => {
                self.repeats = Some(text(value).to_owned());
            }
            CookieKind::Form(name)
                if name.len() == FORM_NAME_CHARACTERS && self.forms.len() < FORMS_MAX =>
            {
                self.forms.push((name, text(value).to_owned()));
            }
            CookieKind::Id
            | CookieKind::VersionToken
            | CookieKind::RefreshToken
            | CookieKind::Login
            | CookieKind::Anonymous
            | CookieKind::Guest
            | CookieKind::Device
            | CookieKind::Repeats
            | CookieKind::Form(_) => {}
        }
    }

    pub(super) fn has_secret(&self) -> bool {
        !self.ids.is_empty() || !self.refresh_tokens.is_empty()
    }

    pub(super) fn has_session_cookie(&self) -> bool {
        !self.ids.is_empty() || self.invalid_ids > 0
    }
}
