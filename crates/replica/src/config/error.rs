//! Errors in a configuration: each names the source, the key, the value and the remedy.

use std::fmt;
use std::io;
use std::path::PathBuf;

use thiserror::Error;
use transport::{IdentityError, NameError, NodeName};

/// An invalid configuration: all problems that were found, one line each.
///
/// `Debug` prints the same as `Display`, so a `main` that returns this error shows the lines.
pub struct ConfigError {
    problems: Vec<Problem>,
}

impl ConfigError {
    /// Fails if there are problems.
    pub(super) fn check(problems: Vec<Problem>) -> Result<(), Self> {
        if problems.is_empty() { Ok(()) } else { Err(Self { problems }) }
    }

    pub(super) fn with(mut self, more: Vec<Problem>) -> Self {
        self.problems.extend(more);
        self
    }

    /// All problems; at least one.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl From<Problem> for ConfigError {
    fn from(problem: Problem) -> Self {
        Self { problems: vec![problem] }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            let line_break = if index == 0 { "" } else { "\n" };
            write!(f, "{line_break}{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

/// One problem. Its `Display` is one line with source, key, value and remedy.
#[derive(Debug)]
pub struct Problem {
    /// Where the value was set.
    pub(super) value_source: ValueSource,
    /// The full key, such as `session.idle_timeout`; empty if the problem concerns a whole file.
    pub(super) key: String,
    /// The value as written; `None` if there is none or it is irrelevant.
    pub(super) value: Option<String>,
    /// The problem and its remedy.
    pub(super) fault: Fault,
}

impl Problem {
    /// The full key, such as `session.idle_timeout`; empty if the problem concerns a whole file.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The kind of problem.
    pub fn fault(&self) -> &Fault {
        &self.fault
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_unknown = matches!(self.fault, Fault::UnknownKey { nearest: None });
        match (self.key.as_str(), &self.value) {
            (key, _) if is_unknown && key.starts_with("app.") => write!(
                f,
                "{}: {key} is not a key that this program reads from [app]; remove it",
                self.value_source
            ),
            ("", _) => write!(f, "{} {}", self.value_source, self.fault),
            (key, None) => write!(f, "{}: {key} {}", self.value_source, self.fault),
            (key, Some(value)) => {
                write!(f, "{}: {key} = {value} {}", self.value_source, self.fault)
            }
        }
    }
}

/// Where a value was set.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(super) enum ValueSource {
    /// In a file, with its path as given.
    File(String),
    /// In an environment variable.
    #[display("environment variable {_0}")]
    Variable(String),
}

/// What is wrong with a setting or a file, for a program that reacts to one kind of mistake.
///
/// ```
/// use replica::{Config, config::Fault};
///
/// let error = Config::from_toml("[session", ".").unwrap_err();
/// assert!(matches!(error.problems()[0].fault(), Fault::Syntax(_)));
/// ```
///
/// To tell a person, print the [`ConfigError`] or the [`Problem`]. A fault prints only the end of
/// their sentence, without the file and the key: "is not UTF-8; convert it to UTF-8".
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Fault {
    /// A file is missing or cannot be read.
    #[error(
        "cannot be read ({0}); correct the path, or create the file with `replica-node cert node`"
    )]
    Unreadable(io::Error),
    /// The file is unreasonably large.
    #[error("is longer than {bytes_max} bytes; check the path")]
    TooLong {
        /// Size limit.
        bytes_max: u64,
    },
    /// The content is not valid UTF-8.
    #[error("is not UTF-8; convert it to UTF-8")]
    NotUtf8,
    /// The file is not valid TOML.
    #[error("is not TOML: {0}; correct the line")]
    Syntax(String),
    /// The name of an environment variable has more parts than any key.
    #[error("has more than {parts_max} parts; correct the name of the variable")]
    TooDeep {
        /// Limit of parts.
        parts_max: usize,
    },
    /// The key does not exist.
    #[error("is not a known key; {}", did_you_mean(.nearest.as_deref()))]
    UnknownKey {
        /// The most similar known key.
        nearest: Option<String>,
    },
    /// The key exists but cannot be changed.
    #[error("cannot be set: {0}; remove it")]
    Refused(&'static str),
    /// An environment variable names a table instead of a key.
    #[error("is a table; set its keys one by one, as in {example}=…")]
    Table {
        /// A variable that sets one key of the table.
        example: String,
    },
    /// The value has the wrong type or cannot be parsed.
    #[error("must be {expected}")]
    Type {
        /// The expected type or format.
        expected: String,
    },
    /// A required key is missing.
    #[error("is missing; add {example}")]
    Missing {
        /// A line that would set it.
        example: &'static str,
    },
    /// A required field of the embedding program's section `[app]` is missing.
    #[error("is missing; add it")]
    MissingApp,
    /// The value is out of bounds.
    #[error("is out of bounds; use {min} to {max}")]
    OutOfBounds {
        /// Smallest allowed value.
        min: String,
        /// Largest allowed value.
        max: String,
    },
    /// The name of a node or cluster is not a DNS label.
    #[error("cannot be used: {0}")]
    Name(#[from] NameError),
    /// Two members have the same address.
    #[error("is also the address of {other}; give each member its own address")]
    DuplicateAddress {
        /// The other member with this address.
        other: NodeName,
    },
    /// This node is not in the list of members.
    #[error(
        "names the node {name}, which is not in cluster.members ({members}); add it there, or \
         correct the name"
    )]
    NotAMember {
        /// The name of this node.
        name: NodeName,
        /// The listed members.
        members: String,
    },
    /// The certificate belongs to another node than the configured one.
    #[error(
        "does not match the certificate, which is for node {certificate}; correct the name, or set \
         tls.cert to that node's certificate"
    )]
    OtherCertificate {
        /// The name in the certificate.
        certificate: NodeName,
    },
    /// `node.advertise` differs from this node's address in the list of members.
    #[error(
        "differs from cluster.members.{name} = \"{listed}\"; make the two equal, or remove \
         node.advertise"
    )]
    OtherAddress {
        /// The name of this node.
        name: NodeName,
        /// The listed address.
        listed: String,
    },
    /// There are fewer members than copies.
    #[error("needs {needed} nodes, but cluster.members has {members}; {remedy}")]
    TooFewMembers {
        /// Required number of nodes.
        needed: usize,
        /// Number of members.
        members: usize,
        /// The remedy.
        remedy: &'static str,
    },
    /// With fixed members, every member must hold every session.
    #[error("does not work with fixed members; replace cluster.members with cluster.seeds")]
    FixedMembers,
    /// `node.data_dir` cannot be created.
    #[error("cannot be used: {0}; name a folder that this node can write to")]
    DataDir(std::io::Error),
    /// The value contradicts another one.
    #[error("{relation} {other}; {remedy}")]
    Contradiction {
        /// Relation of the first value to the other one.
        relation: &'static str,
        /// The other key and its value.
        other: String,
        /// The remedy.
        remedy: &'static str,
    },
    /// Other users can read a secret file.
    #[error("can be read by others (permissions {permissions:04o}); run: chmod 600 {}", .path.display())]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        permissions: u32,
    },
    /// The key file contains no key.
    #[error(
        "holds no key; copy the file of another node, or for a new cluster add one line of 32 \
         random bytes in base64"
    )]
    NoKey,
    /// The key file contains too many keys.
    #[error("holds more than {keys_max} keys; remove the oldest, at the end")]
    TooManyKeys {
        /// Limit of keys.
        keys_max: usize,
    },
    /// A line is not a valid key. The message does not show it, because it may be a secret.
    #[error("is neither base64 nor hexadecimal in line {line}; write one key per line")]
    KeyEncoding {
        /// Line number, from 1.
        line: usize,
    },
    /// A key is short enough to guess.
    #[error("has a key of {bytes} bytes in line {line}; use at least {bytes_min} random bytes")]
    ShortKey {
        /// Line number, from 1.
        line: usize,
        /// Length of the key in bytes.
        bytes: usize,
        /// Minimum length in bytes.
        bytes_min: usize,
    },
    /// A secret could be guessed, or is incomplete.
    #[error(
        "is weak or incomplete: secret {position} is not 32 random bytes in hexadecimal or base64; \
         copy it from the other nodes, or for a new cluster create one with `replica-node secret`"
    )]
    WeakSecret {
        /// Its position in the list, from 1.
        position: usize,
    },
    /// The list of secrets is empty.
    #[error(
        "holds no secret; copy the secret of the other nodes, or for a new cluster create one with \
         `replica-node secret`"
    )]
    NoSecret,
    /// A file of secrets is missing or cannot be read.
    #[error(
        "cannot be read ({0}); correct the path, or copy the file from the other nodes (for a new \
         cluster, save the output of `replica-node secret` there)"
    )]
    NoSecretFile(io::Error),
    /// No certificate could be issued with the secret.
    #[error("cannot be used: {0}")]
    Issue(String),
    /// The certificate files do not form a valid node identity.
    #[error("cannot be used: {0}")]
    Identity(Box<IdentityError>),
    /// The network endpoint cannot start with this value.
    #[error("cannot be used: {0}")]
    Start(transport::StartError),
    /// The embedding program refuses its section.
    #[error("cannot be used: {0}")]
    App(String),
    /// Another process has the folder of this node in `persistence.dir`.
    #[error("is used by another process with this node's name; stop it, or use another folder")]
    FolderInUse,
    /// The name of an environment variable has single underscores where it needs two.
    #[error("is ignored; write {variable}, with double underscores")]
    Underscores {
        /// The right name.
        variable: String,
    },
}

impl Fault {
    pub(super) fn must_be(expected: &str) -> Self {
        Self::Type { expected: expected.to_owned() }
    }

    pub(super) fn out_of_bounds(min: impl fmt::Display, max: impl fmt::Display) -> Self {
        Self::OutOfBounds { min: min.to_string(), max: max.to_string() }
    }

    pub(super) fn not_with(other: &str, remedy: &'static str) -> Self {
        Self::Contradiction { relation: "cannot be combined with", other: other.to_owned(), remedy }
    }
}

fn did_you_mean(nearest: Option<&str>) -> String {
    match nearest {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => "remove it (your own keys belong in [app])".to_owned(),
    }
}
