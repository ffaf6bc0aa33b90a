//! The name of this machine, and the name of a node that follows from it.

use transport::NodeName;

use super::token_keys::random_key;
use crate::system;

/// Longest part of a node's name that comes from the host name. Kubernetes puts what tells pods
/// apart at the end of up to 63 bytes, so little is cut: only room for the suffix.
const HOST_BYTES_MAX: usize = transport::NAME_BYTES_MAX - 1 - 2 * SUFFIX_BYTES;

/// Random bytes in a name: enough that no two processes of one machine get the same.
const SUFFIX_BYTES: usize = 4;

/// The host name, if the system reveals it.
pub(crate) fn name() -> Option<String> {
    let name = system::host_name().or_else(|| std::env::var("HOSTNAME").ok());
    Some(name?.trim().to_owned()).filter(|name| !name.is_empty())
}

/// A name that no other process has: the host name and a random suffix.
pub(crate) fn new_node_name() -> NodeName {
    let suffix = random_key().map(|byte| format!("{byte:02x}"))[..SUFFIX_BYTES].concat();
    let name = format!("{}-{suffix}", label(&name().unwrap_or_default()));
    name.parse().expect("a label, a hyphen and digits are a name")
}

/// The first part of a host name, as a DNS label.
fn label(host: &str) -> String {
    let first = host.split('.').next().unwrap_or_default();
    let plain = |letter: char| {
        if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' }
    };
    let label: String = first.chars().map(plain).take(HOST_BYTES_MAX).collect();
    match label.trim_matches('-') {
        "" => "node".to_owned(),
        label => label.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_host_name_gives_a_label() {
        for (host, expected) in
            [("Web-1.example.com", "web-1"), ("_a_b_", "a-b"), ("", "node"), ("äö", "node")]
        {
            assert_eq!(label(host), expected);
        }
        let longest = format!("{}-00112233", label(&"a".repeat(300)));
        assert!(longest.parse::<NodeName>().is_ok(), "{longest}");
        assert_ne!(new_node_name(), new_node_name());
    }
}
