//! The users of the examples: `ada`, with the password `lovelace`. An application has them in its
//! database.

use argon2::{Argon2, PasswordVerifier as _};

pub(crate) const PASSWORD_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$RwYxXexlvb1F/C6t7VNJmA\
                                        $TTs/xv/m+oxd6eRckPPS6CDWQHXRXlylNDrQo6wppkQ";

pub(crate) const LOGIN_FORM: &str = "<form method=post><input name=user> \
    <input name=password type=password> <button>Log in</button></form>";

#[derive(serde::Deserialize)]
pub(crate) struct Login {
    user: String,
    password: String,
}

impl Login {
    /// Returns the user if the password is right. Blocks, because hashing takes long by design.
    pub(crate) fn verify(self) -> Option<String> {
        // Also for an unknown user, so that timing does not reveal who has an account.
        let verified = Argon2::default().verify_password(self.password.as_bytes(), PASSWORD_HASH);
        (verified.is_ok() && self.user == "ada").then_some(self.user)
    }
}
