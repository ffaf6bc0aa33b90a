//! Reads the secrets of `[cluster]`, which replace certificate files and token keys.
//!
//! No message shows a secret, not even an invalid one: it may be a valid one with a typing error.

use std::collections::BTreeSet;

use session::TokenKeys;
use transport::issue::IssueError;
use transport::{ClusterName, ClusterSecret, SecretAuthority};

use super::check::Checker;
use super::error::Fault;
use super::resp_redis::{MOVE_FROM, MOVE_TO};
use super::token_keys::{self, decode};

pub(super) const SECRET: &str = "cluster.secret";
pub(super) const SECRET_FILE: &str = "cluster.secret_file";
const RETIRED: &str = "cluster.retired_secrets";
pub(super) const RETIRED_FILE: &str = "cluster.retired_secrets_file";

/// The keys whose values are secrets.
pub(super) const HIDDEN: [&str; 4] = [SECRET, RETIRED, MOVE_FROM, MOVE_TO];

/// Longest list of secrets. Each one adds to the cost of refusing a forged token or certificate.
const SECRETS_MAX: usize = 8;

/// Fewer different bytes show a pattern. Random bytes have fewer in less than one of 10^15 cases.
const DISTINCT_BYTES_MIN: usize = 14;

/// The secrets of a cluster. `Debug` hides them.
#[derive(Clone, Debug)]
pub(super) struct Secrets {
    /// It signs this node's certificate and its tokens.
    first: ClusterSecret,
    /// Nodes, operators and tokens with these are accepted too.
    accepted: Vec<ClusterSecret>,
    /// These only verify tokens.
    retired: Vec<ClusterSecret>,
}

impl Secrets {
    pub(super) fn authority(&self, cluster: &ClusterName) -> Result<SecretAuthority, IssueError> {
        SecretAuthority::new(cluster, &self.first, &self.accepted)
    }

    /// `earlier` are keys from a file; they only verify.
    pub(super) fn token_keys(&self, cluster: &ClusterName, earlier: Vec<Vec<u8>>) -> TokenKeys {
        let secrets = [&self.first].into_iter().chain(&self.accepted).chain(&self.retired);
        let derived = secrets.map(|secret| secret.derive(cluster, "replica tokens").to_vec());
        TokenKeys::new(derived.chain(earlier).collect(), cluster.as_str().as_bytes())
            .expect("there is a key, and none is short")
    }
}

/// Generates a value for `cluster.secret`: 32 random bytes in hexadecimal.
#[must_use]
pub fn generate_secret() -> String {
    token_keys::random_key().map(|byte| format!("{byte:02x}")).concat()
}

/// True if the configuration has a secret, even an invalid one.
pub(super) fn is_set(checker: &Checker<'_>) -> bool {
    checker.is_set(SECRET) || checker.is_set(SECRET_FILE)
}

/// True if a message must not show this text, whichever key it was given for.
pub(super) fn must_be_hidden(text: &str) -> bool {
    contains_secret(text) || contains_password(text)
}

pub(super) fn contains_secret(text: &str) -> bool {
    token_keys::entries(text).flat_map(|(_, line)| split(line)).any(|word| parse(word).is_some())
}

/// True if the text looks like the address of a Redis with its password, in the form of any client.
pub(super) fn contains_password(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    // The path of a socket may have an @.
    let has_user = !text.starts_with("unix:")
        && text.split_once(':').is_some_and(|(_, rest)| rest.contains('@'));
    has_user || ["password=", "pass=", "auth=", "auth["].iter().any(|name| text.contains(name))
}

/// Returns `None` if the node uses certificate files, or after a problem.
pub(super) fn read(checker: &mut Checker<'_>) -> Option<Secrets> {
    let current = list(checker, SECRET, SECRET_FILE);
    let retired = list(checker, RETIRED, RETIRED_FILE);
    if !is_set(checker) {
        if retired.is_some_and(|retired| !retired.is_empty()) {
            checker.require(SECRET, "the current secret: retired ones only verify tokens");
        }
        return None;
    }
    for key in ["tls.ca", "tls.cert", "tls.key"] {
        if checker.is_set(key) {
            let remedy = "remove one: with a secret, each node issues its own certificate";
            checker.refuse(key, Fault::not_with(SECRET, remedy));
        }
    }
    let mut current = current?.into_iter();
    let Some(first) = current.next() else {
        let key = if checker.is_set(SECRET) { SECRET } else { SECRET_FILE };
        checker.refuse(key, Fault::NoSecret);
        return None;
    };
    Some(Secrets { first, accepted: current.collect(), retired: retired.unwrap_or_default() })
}

/// The secrets in `key`, or in the file that `file_key` names.
fn list(
    checker: &mut Checker<'_>,
    key: &'static str,
    file_key: &'static str,
) -> Option<Vec<ClusterSecret>> {
    match (checker.texts(key), checker.optional_path(file_key)) {
        (None, None) => None,
        (Some(texts), None) => checker.accept(key, parse_all(texts.iter().map(String::as_str))),
        (None, Some(path)) => {
            let text = token_keys::read_mounted(&path).map_err(|fault| {
                if let Fault::Unreadable(error) = fault {
                    Fault::NoSecretFile(error)
                } else {
                    fault
                }
            });
            let text = checker.accept(file_key, text)?;
            let words = token_keys::entries(&text).flat_map(|(_, line)| split(line));
            checker.accept(file_key, parse_all(words))
        }
        (Some(_), Some(_)) => {
            checker.refuse(file_key, Fault::not_with(key, "remove one"));
            None
        }
    }
}

fn split(line: &str) -> impl Iterator<Item = &str> {
    line.split(',').map(str::trim).filter(|word| !word.is_empty())
}

fn parse_all<'a>(texts: impl Iterator<Item = &'a str>) -> Result<Vec<ClusterSecret>, Fault> {
    let parsed =
        texts.zip(1..).map(|(text, position)| parse(text).ok_or(Fault::WeakSecret { position }));
    let secrets = parsed.collect::<Result<Vec<_>, _>>()?;
    if secrets.len() > SECRETS_MAX {
        return Err(Fault::TooManyKeys { keys_max: SECRETS_MAX });
    }
    Ok(secrets)
}

/// Accepts what generators of random bytes print. Base64 needs its padding, because many
/// passphrases are valid without it.
fn parse(text: &str) -> Option<ClusterSecret> {
    let bytes: [u8; ClusterSecret::BYTES] = decode(text)?.try_into().ok()?;
    let is_generated = text.len() == 2 * bytes.len() || text.ends_with('=');
    let is_text = bytes.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    let is_pattern = BTreeSet::from(bytes).len() < DISTINCT_BYTES_MIN;
    (is_generated && !is_text && !is_pattern).then(|| ClusterSecret::new(bytes))
}
