//! Configuration: reads files and environment variables into one checked [`Config`].
//!
//! ```text
//!  defaults < files in order < environment     source   one tree; knows the origin of each value
//!                  │
//!                  ▼
//!             known keys? right types?         keys, strict, raw
//!                  │
//!                  ▼
//!          bounds and combinations             check, cookie, limits
//!                  │
//!                  ▼
//!               Config                         section   valid, needs no further checks
//! ```
//!
//! `replication.mode` is a word that stands for a number of copies. Only this module knows the
//! word; all others use the number.

mod check;
mod cookie;
mod error;
mod keys;
mod limits;
mod memory;
mod nearest;
mod raw;
mod section;
mod session;
mod source;
mod start;
mod strict;
mod token_keys;
mod units;

#[cfg(feature = "local")]
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
#[cfg(feature = "local")]
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ::config::{Map, Value};
use serde::de::DeserializeOwned;
use transport::{RevocationPaths, TlsPaths};

pub use error::{ConfigError, Fault, Problem};
// The types in `Fault`.
pub use ::membership::OpenStoreError;
pub use memory::Memory;
pub use section::{
    ClusterSection, CookieSection, LimitsSection, NodeSection, ReplicationSection, SameSite,
    SessionSection, WithoutMajority,
};
pub use token_keys::{TokenKeyFile, generate_token_key};
pub use transport::{
    IdentityError, NameError as NodeNameError, NodeName, StartError as EndpointError,
};
pub use units::{Address, AddressError};

pub use check::copies;

use check::Checker;
pub(crate) use section::Backups;
use source::{Layers, Text};

/// The file in `node.data_dir` with the newest revocation lists.
const KEPT_REVOCATIONS: &str = "revoked.pem";

/// A checked configuration. `Debug` hides the values in `[app]`, which may be secret.
#[derive(Clone)]
pub struct Config {
    node: NodeSection,
    cluster: ClusterSection,
    replication: ReplicationSection,
    session: SessionSection,
    tls: TlsPaths,
    revoked: PathBuf,
    limits: LimitsSection,
    layers: Layers,
}

impl Config {
    /// Reads a file. Environment variables override it: `REPLICA__SESSION__IDLE_TIMEOUT` sets
    /// `session.idle_timeout`.
    ///
    /// A relative path in a file is relative to the folder of that file; in a variable, to the
    /// working directory.
    ///
    /// # Errors
    /// All problems, one line each, with file or variable, key, value and remedy.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Self::load_all(&[path])
    }

    /// Reads several files. Later files override earlier ones, and the environment overrides all.
    ///
    /// # Errors
    /// Same as [`load`](Self::load).
    pub fn load_all<P: AsRef<Path>>(paths: &[P]) -> Result<Self, ConfigError> {
        Self::load_with(paths, std::env::vars_os())
    }

    /// Like [`load_all`](Self::load_all), with the given variables instead of the environment.
    ///
    /// # Errors
    /// Same as [`load`](Self::load).
    pub fn load_with<P: AsRef<Path>, K: Into<OsString>, V: Into<OsString>>(
        paths: &[P],
        variables: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let texts: Result<Vec<_>, _> = paths.iter().map(|path| Text::read(path.as_ref())).collect();
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        Self::read(&texts?, variables)
    }

    /// Reads a configuration from a string, without the environment; for tests and for programs
    /// that generate their configuration. Relative paths start from `folder`.
    ///
    /// # Errors
    /// Same as [`load`](Self::load). Messages call the text `configuration`.
    pub fn from_toml(text: &str, folder: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Self::read(&[Text::new("configuration", folder.as_ref(), text)], [])
    }

    /// For nodes without files, which all run in this process. `settings` take precedence.
    #[cfg(feature = "local")]
    pub(crate) fn local(
        members: &BTreeMap<String, SocketAddr>,
        settings: &str,
    ) -> Result<Self, ConfigError> {
        let ack = if members.len() == 1 { "local" } else { "one" };
        let members: Vec<String> =
            members.iter().map(|(name, address)| format!("{name} = \"{address}\"")).collect();
        let text = format!(
            "node = {{ listen = \"127.0.0.1:0\", drain_grace = \"0s\" }}\n\
             cluster = {{ name = \"local\", members = {{ {} }} }}\n\
             replication = {{ ack = \"{ack}\" }}\n\
             session = {{ cookie = {{ secure = false }} }}",
            members.join(", ")
        );
        let folder = Path::new(".");
        let texts = [Text::new("defaults", folder, &text), Text::new("settings", folder, settings)];
        Self::read(&texts, [])
    }

    /// All keys that can be set, with their section, sorted. `cluster.members` and `app` accept
    /// further keys with any name.
    #[must_use]
    pub fn keys() -> Vec<String> {
        keys::all()
    }

    fn read(
        texts: &[Text],
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let mut layers = Layers::new(texts, variables, &keys::tables())?;
        let unknown = keys::take_unknown(&mut layers);
        let (raw, wrong) = raw_of(&layers);
        let problems: Vec<Problem> = unknown.into_iter().chain(wrong).collect();
        if !problems.is_empty() {
            return Err(ConfigError::new(problems));
        }
        Self::check(&raw, layers).map_err(ConfigError::new)
    }

    fn check(raw: &raw::RawConfig, layers: Layers) -> Result<Self, Vec<Problem>> {
        let mut checker = Checker::new(&layers);
        let node = check::node(&mut checker, &raw.node);
        let cluster = check::cluster(&mut checker, &raw.cluster);
        let members = cluster.as_ref().map_or(0, |cluster| cluster.members.len());
        let replication = check::replication(&mut checker, &raw.replication, members);
        let session = session::check(&mut checker, &raw.session);
        let (tls, revoked) = check::tls(&mut checker, &raw.tls);
        let limits = limits::check(&mut checker, &raw.limits);
        if let (Some(node), Some(cluster)) = (&node, &cluster)
            && let Some(name) = &node.name
        {
            check::own_member(&mut checker, "node.name", name, node, cluster);
        }
        let problems = checker.into_problems();
        match (node, cluster, session) {
            (Some(node), Some(cluster), Some(session)) if problems.is_empty() => {
                Ok(Self { node, cluster, replication, session, tls, revoked, limits, layers })
            }
            _ => Err(problems),
        }
    }

    /// The section `[app]` of the embedding program. Give `T` the attribute
    /// `#[serde(deny_unknown_fields)]` to detect misspelled keys.
    ///
    /// # Errors
    /// A value is missing or has the wrong type.
    pub fn app<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        let empty = Value::new(None, Map::<String, Value>::new());
        let value = self.layers.find(raw::APP).unwrap_or(&empty);
        strict::read(value, raw::APP).map_err(|error| {
            let (key, fault) = error.into_parts();
            problem_at(&self.layers, key, fault).into()
        })
    }

    /// `[node]`
    #[must_use]
    pub fn node(&self) -> &NodeSection {
        &self.node
    }

    /// `[cluster]`
    #[must_use]
    pub fn cluster(&self) -> &ClusterSection {
        &self.cluster
    }

    /// `[replication]`
    #[must_use]
    pub fn replication(&self) -> &ReplicationSection {
        &self.replication
    }

    /// `[session]`
    #[must_use]
    pub fn session(&self) -> &SessionSection {
        &self.session
    }

    /// `[tls]`
    #[must_use]
    pub fn tls(&self) -> &TlsPaths {
        &self.tls
    }

    /// `tls.revoked`, and the file in which this node keeps the newest revocation lists for its
    /// next start.
    #[must_use]
    pub fn revocation(&self) -> RevocationPaths {
        let kept = self.node.data_dir.as_ref().map(|folder| folder.join(KEPT_REVOCATIONS));
        RevocationPaths { given: Some(self.revoked.clone()), kept }
    }

    /// `[limits]`
    #[must_use]
    pub fn limits(&self) -> &LimitsSection {
        &self.limits
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let app = self.layers.find(raw::APP).and_then(source::table_of);
        let app_keys = app.map(|table| source::sorted(table).into_iter().map(|(key, _)| key));
        let app_keys: Vec<&String> = app_keys.into_iter().flatten().collect();
        f.debug_struct("Config")
            .field("node", &self.node)
            .field("cluster", &self.cluster)
            .field("replication", &self.replication)
            .field("session", &self.session)
            .field("tls", &self.tls)
            .field("revoked", &self.revoked)
            .field("limits", &self.limits)
            .field("app", &app_keys)
            .finish()
    }
}

/// Reads all sections. A value of the wrong type is reported and then treated as absent, so that
/// one run finds all problems.
fn raw_of(layers: &Layers) -> (raw::RawConfig, Vec<Problem>) {
    let mut problems = Vec::new();
    let raw = raw::RawConfig {
        node: section(layers, "node", &mut problems),
        cluster: section(layers, "cluster", &mut problems),
        replication: section(layers, "replication", &mut problems),
        session: section(layers, "session", &mut problems),
        tls: section(layers, "tls", &mut problems),
        limits: section(layers, "limits", &mut problems),
    };
    (raw, problems)
}

fn section<T: DeserializeOwned + Default>(
    layers: &Layers,
    name: &str,
    problems: &mut Vec<Problem>,
) -> T {
    let mut rest = layers.clone();
    while let Some(value) = rest.find(name) {
        match strict::read(value, name) {
            Ok(section) => return section,
            Err(error) => {
                let (key, fault) = error.into_parts();
                let is_present = rest.find(&key).is_some();
                rest.remove(&key);
                problems.push(problem_at(layers, key, fault));
                if !is_present {
                    break;
                }
            }
        }
    }
    T::default()
}

fn problem_at(layers: &Layers, key: String, fault: Fault) -> Problem {
    let is_unknown = matches!(fault, Fault::UnknownKey { .. });
    let value = if is_unknown { None } else { layers.shown(&key) };
    let value_source = match layers.find(&key) {
        Some(value) => layers.source_of(&key, value),
        None => layers.file_source(),
    };
    Problem { value_source, key, value, fault }
}
