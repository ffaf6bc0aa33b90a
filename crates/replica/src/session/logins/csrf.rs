//! CSRF tokens: only pages of the same session can contain one.

use session::{SessionKey, VersionToken};

use crate::error::Error;
use crate::session::Session;
use crate::session::credentials::refresh_token::linked_refresh_token;
use crate::session::working_copy::WorkingCopy;
use crate::session::working_copy::form_key;
use crate::session::working_copy::plan::SessionAction;

/// Separates the two parts of a token: one is signed for the session id, one for the device. Either
/// is enough. The first can be checked even while the session is unavailable.
const SEPARATOR: char = '.';

impl Session {
    /// Returns the token that protects the forms of this session against cross-site request forgery
    /// (CSRF).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// let token = session.csrf_token();
    /// let field = format!("<input type=hidden name=csrf value='{token}'>");
    ///
    /// // In the handler that receives the form:
    /// session.check_csrf(&token)?;
    /// assert!(matches!(session.check_csrf("forged"), Err(replica::Error::Csrf)));
    /// # Ok(()) }
    /// ```
    ///
    /// Put it into a hidden field `csrf` of each form, and let scripts send it in the header
    /// `X-CSRF-Token`. The extractor [`Csrf`](crate::Csrf) then checks it for you. This method
    /// creates the session if there is none; [`SameOriginLayer`](crate::SameOriginLayer) protects
    /// forms without one.
    ///
    /// For a signed-in user it stays valid after [`renew`](Self::renew), and when a
    /// [remembered](crate::SignIn::remember) visitor gets a new session. It becomes invalid at a
    /// sign-in, a sign-out, [`sign_out_others`](Self::sign_out_others),
    /// [`change_stamp`](Self::change_stamp), and when an anonymous session is renewed.
    #[must_use]
    pub fn csrf_token(&self) -> String {
        let repository = self.repository();
        let sign = |key| repository.sign(key, &VersionToken::default());
        let mut working = self.working();
        working.forms.has_form = true;
        if working.is_just_replaced()
            && let Some(key) = keys_without_user(&working).next()
        {
            return sign(key);
        }
        let id = working.next_id(|user| repository.generate_id(user));
        let device = next_device_key(&working);
        drop(working);
        let token = sign(form_key::of_id(&id));
        match device {
            Some(device) => format!("{token}{SEPARATOR}{}", sign(device)),
            None => token,
        }
    }

    /// Checks a CSRF token that you have read from the request yourself, such as from a form with
    /// files. For other requests, [`Csrf`](crate::Csrf) does that.
    ///
    /// See the example of [`csrf_token`](Self::csrf_token).
    ///
    /// # Errors
    /// [`Error::Csrf`], which is HTTP 403: the form does not belong to this session.
    pub fn check_csrf(&self, token: &str) -> Result<(), Error> {
        let mut working = self.working();
        let keys = self.repository().keys.read();
        let is_signed_for =
            |key| token.splitn(2, SEPARATOR).any(|part| keys.verify(key, part).is_ok());
        let is_valid = accepted_keys(&working).into_iter().any(is_signed_for);
        working.forms.has_form = true;
        working.forms.is_refused = !is_valid;
        if is_valid { Ok(()) } else { Err(Error::Csrf) }
    }

    /// The request counts as a refused form until `check_csrf` accepts its token.
    pub(crate) fn expect_csrf_check(&self) {
        self.working().forms.is_refused = true;
    }
}

/// The key that outlasts the id which the client has after this request.
fn next_device_key(working: &WorkingCopy) -> Option<SessionKey> {
    if working.user().is_none() || working.plan.end_others_of.is_some() {
        return None;
    }
    let remembered = linked_refresh_token(&working.data).map(form_key::of_refresh_token);
    remembered.or_else(|| match working.plan.step {
        SessionAction::Keep => form_key::inherited(working),
        SessionAction::Renew => form_key::to_pass_on(working),
        SessionAction::SignIn { .. } | SessionAction::Resume(_) | SessionAction::SignOut => None,
    })
}

/// The keys for which a form of this client may be signed.
fn accepted_keys(working: &WorkingCopy) -> Vec<SessionKey> {
    let mut keys = Vec::from_iter(working.present_id().map(form_key::of_id));
    keys.extend(&working.forms.other_keys);
    if working.stored_user().is_some() {
        keys.extend(form_key::inherited(working));
        keys.extend(linked_refresh_token(&working.data).map(form_key::of_refresh_token));
        keys.extend(working.refresh_cookie.earlier_id.as_ref().map(form_key::of_id));
    } else if !working.found.exists() || working.found.is_unavailable() {
        keys.extend(keys_without_user(working));
    }
    keys
}

/// The keys that follow from the cookies alone. They may be planted, so they never count for a
/// signed-in session.
fn keys_without_user(working: &WorkingCopy) -> impl Iterator<Item = SessionKey> {
    let id = working.found.replaced_id().map(form_key::of_id);
    id.into_iter().chain(working.refresh_cookie.key().map(form_key::of_refresh_token))
}
