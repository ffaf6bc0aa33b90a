//! Ids of new sessions.

use session::{IdPrefix, SessionId, UserName};

use crate::limits::PREFIX_TRIES_MAX;
use crate::session::repository::Repository;

impl Repository {
    /// Generates the id of a new session.
    pub(crate) fn generate_id(&self, user: Option<&UserName>) -> SessionId {
        SessionId::from_random(random()).with_prefix(self.choose_prefix(user))
    }

    /// The prefix of a new id: the prefix of the user's other sessions; or, without a user, one in
    /// a slot that this node owns, so that it can serve the visitor without asking other nodes.
    // Rule keys-by-user (D3).
    pub(crate) fn choose_prefix(&self, user: Option<&UserName>) -> IdPrefix {
        if let Some(user) = user {
            return user.key().prefix();
        }
        let random_key = || SessionId::from_random(random()).key();
        let mut keys = std::iter::repeat_with(random_key).take(PREFIX_TRIES_MAX);
        keys.find(|key| self.driver.owns(*key)).unwrap_or_else(random_key).prefix()
    }
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system provides random bytes");
    bytes
}
