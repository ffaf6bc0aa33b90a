//! Namespaces: several applications share the nodes, and none sees the sessions of another.
//!
//! An application has a fixed namespace, and each of its tenants one that follows from the tenant's
//! name. A session stores its namespace in a register, and its user name is prefixed with it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use session::reserved::NAMESPACE;
use session::{AttributeMap, AttributeName, Edit, NameError, SessionKey, UserName};
use sha2::{Digest as _, Sha256};

use crate::error::OpenError;
use crate::session::repository::rotated_ids::RotatedIds;
use crate::session::repository::time::TimeLimit;

/// Maximum length of a namespace's name in bytes.
const NAME_BYTES_MAX: usize = 32;

/// Maximum length of a user's name in bytes: that of a subject in OpenID Connect.
const USER_BYTES_MAX: usize = 255;

const _: () = assert!(USER_BYTES_MAX + NAME_BYTES_MAX + 2 <= session::USER_NAME_BYTES_MAX);

/// Delimits the namespace in a stored user name.
const SEPARATOR: char = '\0';

/// Begins the namespace of a tenant, and no fixed one. The name of a cookie may contain it.
const TENANT_MARK: &str = "+";

/// Begins the namespace of a tenant that is stored as a digest.
const DIGEST_MARK: &str = "++";

/// One of the applications whose sessions this process serves. Its tenants share it, so that they
/// take no memory between their requests.
pub(crate) struct Application {
    pub(crate) namespace: Namespace,
    /// Recently replaced session ids that requests still send.
    pub(crate) rotated: Mutex<RotatedIds>,
    /// Lost sessions that were reported.
    pub(crate) lost: Mutex<BTreeSet<SessionKey>>,
    /// The limits that a warning has named.
    pub(super) reported_limits: Mutex<BTreeSet<TimeLimit>>,
    /// Logs the warning of a login without a stamp.
    pub(in crate::session) missing_stamp_warning: Once,
}

/// The applications that this process has served.
#[derive(Default)]
pub(crate) struct Applications(Mutex<BTreeMap<Namespace, Arc<Application>>>);

impl Applications {
    pub(crate) fn get(&self, namespace: Namespace) -> Arc<Application> {
        let mut applications = self.0.lock();
        let new = |namespace| {
            Arc::new(Application {
                namespace,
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
        if name.len() <= NAME_BYTES_MAX && is_made_of(name, b"-_") {
            return Ok(Self(name.to_owned()));
        }
        Err(format!(
            "{name:?} is not a valid namespace: use 1 to 32 letters, digits, hyphens and underscores"
        ))
    }

    /// The namespace of a tenant of this application. It is stored, so it must not change.
    pub(crate) fn of_tenant(&self, tenant: &str) -> Result<Self, OpenError> {
        if !is_made_of(tenant, b"-_.:[]") {
            return Err(OpenError::NoTenant);
        }
        if self.0.is_empty() && tenant.len() < NAME_BYTES_MAX && is_made_of(tenant, b"-_.") {
            return Ok(Self(format!("{TENANT_MARK}{tenant}")));
        }
        let digest = Sha256::digest(format!("{}{TENANT_MARK}{tenant}", self.0));
        let mut name = format!("{DIGEST_MARK}{}", URL_SAFE_NO_PAD.encode(digest));
        // 180 bits are left.
        name.truncate(NAME_BYTES_MAX);
        Ok(Self(name))
    }

    /// Reads what an operator has typed: the name of any namespace, or `FIXED+TENANT`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if let Some(digest) = text.strip_prefix(DIGEST_MARK)
            && text.len() == NAME_BYTES_MAX
            && is_made_of(digest, b"-_")
        {
            return Ok(Self(text.to_owned()));
        }
        let Some((fixed, tenant)) = text.split_once(TENANT_MARK) else { return Self::new(text) };
        let fixed = if fixed.is_empty() { Self::default() } else { Self::new(fixed)? };
        fixed.of_tenant(tenant).map_err(|error| error.to_string())
    }

    /// The name under which nodes store a user.
    pub(in crate::session) fn user(&self, name: &str) -> Result<UserName, NameError> {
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

/// True if the text is not empty, and has only letters, digits and these `others`.
fn is_made_of(text: &str, others: &[u8]) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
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
    fn each_tenant_has_a_namespace_of_its_own_that_fits_and_never_changes() {
        let applications = [Namespace::default(), Namespace::new("admin").unwrap()];
        let mut names = BTreeSet::from(applications.clone());
        let long = ["x".repeat(31), "x".repeat(32), "x".repeat(5_000), "x".repeat(5_001)];
        for application in &applications {
            for tenant in long.iter().map(String::as_str).chain(["admin", "Admin", "[::1]:80"]) {
                let namespace = application.of_tenant(tenant).unwrap();
                assert!(
                    namespace.0.len() <= NAME_BYTES_MAX && Namespace::new(&namespace.0).is_err()
                );
                for typed in [&namespace.0, &format!("{}+{tenant}", application.0)] {
                    assert_eq!(Namespace::parse(typed).as_ref(), Ok(&namespace));
                }
                assert!(names.insert(namespace), "{application:?} {tenant}");
            }
            for wrong in ["", "+a", "a b", "a;b", "a\0b", "ä", "a~login"] {
                assert_eq!(application.of_tenant(wrong), Err(OpenError::NoTenant));
            }
        }
        assert_eq!(applications[0].of_tenant("acme.example").unwrap().0, "+acme.example");
        // printf admin+acme | openssl sha256 -binary | basenc --base64url
        assert_eq!(
            applications[1].of_tenant("acme").unwrap().0,
            "++Hs0ZrQlvfiz-oevheMWgC2NzQDJ-9K"
        );
    }

    #[tokio::test]
    async fn a_node_keeps_nothing_for_the_names_of_tenants() {
        let node = crate::Replica::local().await.unwrap();
        for number in 0..100 {
            let tenant = node.tenant(&format!("host{number}.example")).unwrap();
            assert_eq!(tenant.sessions_of("7").await.unwrap(), []);
            let repository = Arc::downgrade(&tenant.repository);
            drop(tenant);
            assert_eq!(repository.strong_count(), 0);
        }
        assert_eq!(node.shared.applications.0.lock().len(), 1);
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
