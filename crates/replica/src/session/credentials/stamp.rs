//! Stamps tie a login to the credentials with which it began.

use std::fmt;

use session::reserved::STAMP;
use session::{AttributeName, Edit, Session as Data};
use sha2::{Digest as _, Sha256};

pub(in crate::session) const STAMP_ATTRIBUTE: AttributeName = AttributeName::from_static(STAMP);

/// With 128 bits, nobody finds a second stamp with the digest of a given one.
const DIGEST_BYTES: usize = 16;

/// What a session and its refresh token keep of a stamp.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct StampDigest([u8; DIGEST_BYTES]);

impl StampDigest {
    /// Digests are stored, so another formula would sign everybody out.
    pub(in crate::session) fn new(stamp: &[u8]) -> Self {
        let hash = Sha256::new().chain_update("stamp of a login ").chain_update(stamp).finalize();
        Self(std::array::from_fn(|index| hash[index]))
    }

    pub(in crate::session) fn stored_in(data: &Data) -> Option<Self> {
        let bytes = data.attributes.register(STAMP)?;
        bytes.try_into().ok().map(Self)
    }

    pub(in crate::session) fn to_edit(self) -> Edit {
        Edit::SetRegister(STAMP_ATTRIBUTE, self.0.as_slice().into())
    }
}

impl fmt::Debug for StampDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StampDigest(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_of_a_stamp_never_changes() {
        // printf 'stamp of a login hash' | sha256sum
        assert_eq!(
            StampDigest::new(b"hash").0,
            0xd67e4c68_148d11d9_68703b43_a7135433_u128.to_be_bytes()
        );
    }

    #[test]
    fn the_options_of_a_sign_in_do_not_show_the_stamp() {
        let shown = |stamp| format!("{:?}", crate::SignIn::new().stamp(stamp));
        assert_eq!(shown("one"), shown("another"));
    }
}
