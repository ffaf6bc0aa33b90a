//! Tells the application how old a login is.

use std::time::SystemTime;

use crate::session::Session;
use crate::session::repository::time::system_time;
use crate::session::working_copy::login_time;
use crate::session::working_copy::plan::SessionAction;

impl Session {
    /// When the user signed in. Neither [`renew`](Self::renew) nor
    /// ["stay signed in"](crate::SignIn::remember) resets this time, so it tells you when to ask
    /// for the password again.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    /// let five_minutes = std::time::Duration::from_secs(5 * 60);
    /// let is_fresh = || session.signed_in_at() > Some(replica.now() - five_minutes);
    /// assert!(is_fresh());
    ///
    /// // In a test:
    /// replica.advance_clock(five_minutes);
    /// session.renew();
    /// session.save().await?;
    /// assert!(!is_fresh());
    /// # Ok(()) }
    /// ```
    ///
    /// `None` for a guest, and for a login that was renewed or remembered before release 0.3.9.
    /// A session that is too full to record the time counts as new when it is renewed.
    #[must_use]
    pub fn signed_in_at(&self) -> Option<SystemTime> {
        let working = self.working();
        let time = match working.plan.step {
            SessionAction::SignIn { .. } => self.repository().now(),
            SessionAction::Keep | SessionAction::Renew | SessionAction::Resume(_) => {
                login_time::of(&working.data)?
            }
            SessionAction::SignOut => return None,
        };
        Some(system_time(time))
    }
}
