//! Namespaces: several applications share the nodes, and none sees the sessions of another.
//!
//! A session stores its namespace in a register, and its user name is prefixed with the namespace.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use session::reserved::NAMESPACE;
use session::{AttributeMap, AttributeName, Edit, NameError, SessionKey, UserName};

use crate::config::CookieSection;
use crate::session::rotated_ids::RotatedIds;
use crate::session::time::TimeLimit;

/// Maximum length of a namespace's name in bytes.
const NAME_BYTES_MAX: usize = 32;

/// Maximum length of a user's name in bytes: that of a subject in OpenID Connect.
const USER_BYTES_MAX: usize = 255;

const _: () = assert!(USER_BYTES_MAX + NAME_BYTES_MAX + 2 <= session::USER_NAME_BYTES_MAX);

/// Delimits the namespace in a stored user name.
const SEPARATOR: char = '\0';

/// One of the applications whose sessions this process serves.
pub(crate) struct Application {
    pub(crate) namespace: Namespace,
    pub(crate) cookie: CookieSection,
    /// Recently replaced session ids that requests still send.
    pub(crate) rotated: Mutex<RotatedIds>,
    /// Lost sessions that were reported.
    pub(crate) lost: Mutex<BTreeSet<SessionKey>>,
    /// The limits that a warning has named.
    pub(super) reported_limits: Mutex<BTreeSet<TimeLimit>>,
    /// Logs the warning of a login without a stamp.
    pub(super) missing_stamp_warning: Once,
}

/// The applications that this process has served.
#[derive(Default)]
pub(crate) struct Applications(Mutex<BTreeMap<Namespace, Arc<Application>>>);

impl Applications {
    pub(crate) fn get(&self, namespace: Namespace, cookie: CookieSection) -> Arc<Application> {
        let mut applications = self.0.lock();
        let new = |namespace| {
            Arc::new(Application {
                namespace,
                cookie,
                rotated: Mutex::default(),
                lost: Mutex::default(),
                reported_limits: Mutex::default(),
                missing_stamp_warning: Once::new(),
            })
        };
        applications.entry(namespace.clone()).or_insert_with(|| new(namespace)).clone()
    }
}

/// The name of a namespace; empty for the application that uses none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Namespace(String);

impl Namespace {
    pub(crate) fn new(name: &str) -> Result<Self, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
            return Ok(Self(name.to_owned()));
        }
        Err(format!(
            "{name:?} is not a valid namespace: use 1 to 32 letters, digits, hyphens and underscores"
        ))
    }

    /// The name under which nodes store a user.
    pub(super) fn user(&self, name: &str) -> Result<UserName, NameError> {
        if !(1..=USER_BYTES_MAX).contains(&name.len()) {
            return Err(NameError { bytes: name.len() });
        }
        UserName::new(&*self.qualify(name))
    }

    /// A name that no other namespace has.
    pub(crate) fn qualify<'n>(&self, name: &'n str) -> Cow<'n, str> {
        if self.0.is_empty() && !name.starts_with(SEPARATOR) {
            return Cow::Borrowed(name);
        }
        Cow::Owned(format!("{SEPARATOR}{}{SEPARATOR}{name}", self.0))
    }

    /// Marks a new session.
    pub(crate) fn mark(&self) -> Option<Edit> {
        let name = AttributeName::from_static(NAMESPACE);
        (!self.0.is_empty()).then(|| Edit::SetRegister(name, self.0.as_bytes().into()))
    }

    pub(crate) fn name(&self) -> &str {
        &self.0
    }

    /// The namespace in this register.
    pub(crate) fn of(register: Option<&[u8]>) -> Self {
        Self(String::from_utf8_lossy(register.unwrap_or_default()).into_owned())
    }

    /// True if a session with these attributes belongs to this namespace.
    pub(crate) fn has(&self, attributes: &AttributeMap) -> bool {
        attributes.register(NAMESPACE).unwrap_or_default() == self.0.as_bytes()
    }
}

/// The user as the application knows it.
pub(crate) fn without_namespace(stored: UserName) -> UserName {
    let rest = stored.as_str().strip_prefix(SEPARATOR);
    let name =
        rest.and_then(|rest| rest.split_once(SEPARATOR)).map(|(_, name)| UserName::new(name));
    name.and_then(Result::ok).unwrap_or(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_applications_share_a_user() {
        let namespaces = ["", "a", "b"].map(|name| Namespace(name.to_owned()));
        let names = ["ada", "\0a\0ada", "\0\0ada", "\0", "a\0ada"];
        let mut stored = BTreeSet::new();
        for (namespace, name) in namespaces.iter().flat_map(|n| names.map(|name| (n, name))) {
            let user = namespace.user(name).unwrap();
            assert_eq!(without_namespace(user.clone()).as_str(), name);
            assert!(stored.insert(user), "{namespace:?} {name:?}");
        }
        assert_eq!(namespaces[0].user("ada").unwrap().as_str(), "ada");
        for namespace in &namespaces {
            assert!(namespace.user("").is_err());
        }
    }

    #[test]
    fn bound_user_bytes_max() {
        for namespace in [Namespace::default(), Namespace("n".repeat(NAME_BYTES_MAX))] {
            let longest = "x".repeat(255);
            assert_eq!(without_namespace(namespace.user(&longest).unwrap()).as_str(), longest);
            assert_eq!(namespace.user(&"x".repeat(256)).unwrap_err().bytes, 256);
        }
    }
}
