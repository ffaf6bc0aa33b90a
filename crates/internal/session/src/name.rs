//! Names chosen by the application: attributes and users.

use std::fmt;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::limits::{NAME_BYTES_MAX, USER_NAME_BYTES_MAX};

/// Name of an attribute: 1 to 128 bytes of UTF-8.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "SmolStr", into = "SmolStr")]
pub struct AttributeName(SmolStr);

impl AttributeName {
    /// Checks the length of a name.
    ///
    /// # Errors
    /// [`NameError`] if the name is empty or too long.
    pub fn new(name: impl Into<SmolStr>) -> Result<Self, NameError> {
        Self::try_from(name.into())
    }

    /// A name that is known at compile time. It needs no allocation.
    ///
    /// # Panics
    /// The name is empty or too long. In a constant this is a compile error.
    #[must_use]
    pub const fn from_static(name: &'static str) -> Self {
        assert!(!name.is_empty() && name.len() <= NAME_BYTES_MAX, "a name must be 1 to 128 bytes");
        Self(SmolStr::new_static(name))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// A name that was checked before it was packed.
    pub(crate) fn unpack(name: &[u8]) -> Self {
        Self(str::from_utf8(name).unwrap_or_default().into())
    }
}

impl TryFrom<SmolStr> for AttributeName {
    type Error = NameError;

    fn try_from(name: SmolStr) -> Result<Self, NameError> {
        check(&name)?;
        Ok(Self(name))
    }
}

impl From<AttributeName> for SmolStr {
    fn from(name: AttributeName) -> Self {
        name.0
    }
}

impl fmt::Debug for AttributeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The user that a session is signed in as. `Display` shows the name as it is, so escape it in
/// HTML. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "SmolStr", into = "SmolStr")]
pub struct UserName(SmolStr);

impl UserName {
    /// Checks the length of a user name.
    ///
    /// # Errors
    /// [`NameError`] if the name is empty or too long.
    pub fn new(name: impl Into<SmolStr>) -> Result<Self, NameError> {
        Self::try_from(name.into())
    }

    /// The name as text. See the example of `Session::user`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// So `&user` is accepted wherever a `&str` is.
impl std::ops::Deref for UserName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl TryFrom<SmolStr> for UserName {
    type Error = NameError;

    fn try_from(name: SmolStr) -> Result<Self, NameError> {
        check_length(&name, USER_NAME_BYTES_MAX)?;
        Ok(Self(name))
    }
}

impl From<UserName> for SmolStr {
    fn from(user: UserName) -> Self {
        user.0
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("User(hidden)")
    }
}

pub(crate) fn check(name: &str) -> Result<(), NameError> {
    check_length(name, NAME_BYTES_MAX)
}

fn check_length(name: &str, bytes_max: usize) -> Result<(), NameError> {
    if (1..=bytes_max).contains(&name.len()) {
        Ok(())
    } else {
        Err(NameError { bytes: name.len() })
    }
}

/// A name is empty or too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a name must be 1 to {NAME_BYTES_MAX} bytes long, not {bytes} (a user name may have 255)")]
pub struct NameError {
    /// Length of the refused name.
    pub bytes: usize,
}
