//! Devices: all sessions and refresh tokens of one login share a key, and end with its tombstone.

use std::ops::RangeInclusive;

use sha2::{Digest as _, Sha256};

use crate::reserved::{DEVICE, STARTED_BY};
use crate::{AttributeMap, AttributeName, Edit, SessionId, SessionKey, UserName};

/// The last bytes of a device's key. They are stored, so they must not change. The other bytes are
/// the user's prefix and 71 random bits.
const MARK: [u8; 4] = *b"\0dev";

const MARK_START: usize = SessionKey::BYTES - MARK.len();

impl SessionKey {
    /// The device of a session or refresh token that names none.
    #[must_use]
    pub fn own_device(self) -> Self {
        self.ending_with(MARK)
    }

    /// The device of a sign-in of `user` that replaces this session. Parallel sign-ins get the same.
    #[must_use]
    pub fn next_device(self, user: &UserName) -> Self {
        let hash = Sha256::new().chain_update("device after ").chain_update(self.0);
        let hash = hash.chain_update(user.as_str()).finalize();
        SessionId::from_random(hash.into()).with_prefix(user.key().prefix()).key().own_device()
    }

    /// True for the key of a device. One session in four billion looks like one, and is its own.
    #[must_use]
    pub fn is_device(self) -> bool {
        !self.is_user() && self.0.ends_with(&MARK)
    }

    /// The keys whose [own device](Self::own_device) this is.
    #[must_use]
    pub fn founder_range(self) -> RangeInclusive<Self> {
        self.ending_with([0; _])..=self.ending_with([u8::MAX; _])
    }

    fn ending_with(mut self, bytes: [u8; MARK.len()]) -> Self {
        self.0[MARK_START..].copy_from_slice(&bytes);
        self
    }
}

impl AttributeMap {
    /// The device of the signed-in session or refresh token `key`, which has these attributes.
    // Rule device-ends (D20).
    #[must_use]
    pub fn device(&self, key: SessionKey) -> SessionKey {
        self.recorded_device(key)
            .unwrap_or_else(|| self.started_by(key).unwrap_or(key).own_device())
    }

    /// The device that the session `key` names.
    #[must_use]
    pub fn recorded_device(&self, key: SessionKey) -> Option<SessionKey> {
        neighbour_of(key, self.register(DEVICE)?).filter(|device| device.is_device())
    }

    /// The refresh token that has started the session `key`.
    #[must_use]
    pub fn started_by(&self, key: SessionKey) -> Option<SessionKey> {
        neighbour_of(key, self.register(STARTED_BY)?)
    }
}

impl Edit {
    /// Names the device of a new session. In a commit that ends a session, the device ends too.
    #[must_use]
    pub fn name_device(device: SessionKey) -> Self {
        Self::SetRegister(AttributeName::from_static(DEVICE), device.0.as_slice().into())
    }

    /// The device that this edit of the session `key` names.
    #[must_use]
    pub fn named_device(&self, key: SessionKey) -> Option<SessionKey> {
        let Self::SetRegister(name, value) = self else { return None };
        neighbour_of(key, value.bytes()).filter(|it| name.as_str() == DEVICE && it.is_device())
    }
}

/// The key in `bytes`, if the owners of `key` hold it too.
fn neighbour_of(key: SessionKey, bytes: &[u8]) -> Option<SessionKey> {
    let other = SessionKey(bytes.try_into().ok()?);
    (other.prefix() == key.prefix() && !other.is_user()).then_some(other)
}
