//! Checks and changes the stamp of a login, which ends it when its password changes.

use crate::error::{Error, OpenError, Result};
use crate::session::Session;
use crate::session::credentials::stamp::StampDigest;

impl Session {
    /// Signs this device out unless its login has this [stamp](crate::SignIn::stamp). Call it in
    /// each request, with the user's present stamp from your database. A password reset then ends
    /// the earlier logins, even if the tool that resets it knows nothing about sessions.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// use replica::{Error, SignIn};
    ///
    /// session.sign_in_with("42", SignIn::new().stamp("the password hash"))?;
    /// # session.save().await?;
    /// session.check_stamp("the password hash")?;
    ///
    /// let checked = session.check_stamp("the hash after a reset");
    /// assert!(matches!(checked, Err(Error::NotSignedIn)));
    /// assert!(!session.is_signed_in());
    /// # Ok(()) }
    /// ```
    ///
    /// A match writes nothing, and asks no other node. After a mismatch, the session and its
    /// refresh token end as after [`sign_out`](Self::sign_out), but with the reason
    /// [`EndReason::Forced`](crate::EndReason::Forced). A guest keeps the session.
    ///
    /// **A login without a stamp is signed out too,** and the node warns of the first.
    /// `docs/use/devices.md` in the repository shows how a running site adopts stamps.
    ///
    /// # Errors
    /// [`Error::NotSignedIn`] (401) if the stamp differs, the login has none, or nobody is signed
    /// in. [`OpenError::Unavailable`] (503) if the session is not [available](Self::is_available);
    /// the user then stays signed in.
    // Rule stamp-stays-with-login (D19).
    pub fn check_stamp(&self, stamp: impl AsRef<[u8]>) -> Result<()> {
        let present = StampDigest::new(stamp.as_ref());
        let mut working = self.working();
        if working.user().is_none() {
            if working.found.is_unavailable() {
                return Err(OpenError::Unavailable.into());
            }
            return Err(Error::NotSignedIn);
        }
        let stored = StampDigest::stored_in(&working.data);
        if stored == Some(present) {
            return Ok(());
        }
        working.sign_out_outdated();
        drop(working);
        if stored.is_none() {
            self.warn_of_missing_stamp();
        }
        self.sign_out_if_answered();
        Err(Error::NotSignedIn)
    }

    /// Gives this login a new [stamp](crate::SignIn::stamp), and signs the user out on all other
    /// devices. Call it when users change their own password.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # session.sign_in_with("42", replica::SignIn::new().stamp("the old hash"))?;
    /// # session.save().await?;
    /// # replica::testing::Browser::signed_in(&replica, "42").await?;
    /// # async fn store_in_database(_: &str) -> std::io::Result<()> { Ok(()) }
    /// // After you have checked the old password:
    /// session.change_stamp("the new hash");
    /// session.save().await?;
    /// store_in_database("the new hash").await?;
    ///
    /// session.check_stamp("the new hash")?;
    /// assert_eq!(replica.sessions_of("42").await?.len(), 1);
    /// # Ok(()) }
    /// ```
    ///
    /// **[Save](Self::save) before you update your database.** Otherwise a request from another tab
    /// could find the new stamp in the database and the old one in the session, and sign this device
    /// out. If the save or the update fails, the old password still works, but the user may have
    /// to sign in again. So may a user who submits the form twice at once.
    ///
    /// This device stays signed in with a fresh id, its attributes, its timeouts and its choice of
    /// "stay signed in". The other devices lose their sessions and refresh tokens. The streams of
    /// all devices close, so a page on this device must reconnect.
    ///
    /// Like [`sign_out_others`](Self::sign_out_others), it takes effect at the commit, whatever the
    /// status of the response. It does nothing unless a user is signed in.
    ///
    /// Call it in the user's own request, before the response begins: the browser must learn the
    /// fresh id. An admin tool calls [`end_all`](crate::Replica::end_all) instead.
    pub fn change_stamp(&self, stamp: impl AsRef<[u8]>) {
        self.working().change_stamp(StampDigest::new(stamp.as_ref()));
        self.sign_out_if_answered();
    }

    /// Warns once, because every login repeats the mistake.
    fn warn_of_missing_stamp(&self) {
        self.repository().application.missing_stamp_warning.call_once(|| {
            tracing::warn!(
                "`check_stamp` has signed out a login that had no stamp: sign in with \
                 `sign_in_with(user, SignIn::new().stamp(hash))`. For older logins, see \
                 \"Adopt stamps on a running site\" in docs/use/devices.md"
            );
        });
    }
}
