//! Names of nodes and clusters. They are DNS labels, because certificates contain them in a DNS
//! name.

use std::str::FromStr;

use smol_str::SmolStr;
use thiserror::Error;

/// Longest label that DNS allows, in bytes.
pub const NAME_BYTES_MAX: usize = 63;

/// The string is not a DNS label.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{what} name {text:?} is not a DNS label; use 1 to {NAME_BYTES_MAX} characters (a-z, 0-9, \
     inner hyphens), for example \"n1\""
)]
pub struct NameError {
    what: &'static str,
    text: String,
}

fn check(what: &'static str, text: &str) -> Result<SmolStr, NameError> {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let valid = (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(allowed)
        && !text.starts_with('-')
        && !text.ends_with('-');
    if valid {
        Ok(text.into())
    } else {
        // An invalid name may be very long, so the message shows only its beginning.
        let text = text.chars().take(NAME_BYTES_MAX).collect();
        Err(NameError { what, text })
    }
}

macro_rules! label {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(derive_more::Debug, derive_more::Display)]
        #[debug("{self}")]
        pub struct $name(SmolStr);

        impl $name {
            /// Returns the name as a string.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                check($what, text).map(Self)
            }
        }
    };
}

label! {
    /// The name of a node, unique in its cluster. Cheap to clone.
    NodeName, "node"
}

label! {
    /// The name of a cluster. Nodes of another cluster are refused. Cheap to clone.
    ClusterName, "cluster"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dns_labels_are_names() {
        let longest = "a".repeat(NAME_BYTES_MAX);
        for valid in ["n1", "a", "eu-west-1", "0", longest.as_str()] {
            assert_eq!(valid.parse::<NodeName>().unwrap().as_str(), valid);
        }
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for invalid in ["", "-a", "a-", "a.b", "A", "a b", "ä", "*", "a\0", long.as_str()] {
            assert!(invalid.parse::<ClusterName>().is_err(), "{invalid:?}");
        }
    }
}
