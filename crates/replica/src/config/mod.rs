//! The settings of a node, from a file or from environment variables.
//!
#![doc = include_str!("overview.md")]

// How a configuration is read, and by which modules:
//
//  defaults < files in order < environment     source   one tree; knows the origin of each value
//                  │
//                  ▼
//    each key: type, default, bounds           node, cluster, replication, session, cookie, limits
//                  │                           (they read with check and strict)
//                  ▼
//            any other keys?                   keys
//                  │
//                  ▼
//               Config                         section   valid, needs no further checks
//
// `replication.mode` is a word that stands for a number of copies. Only this module knows the
// word; all others use the number.

mod check;
mod cluster;
mod cookie;
mod credentials;
mod effective;
mod error;
pub(crate) mod host;
mod keys;
mod limits;
mod memory;
mod nearest;
mod node;
mod persistence;
mod program;
mod replication;
mod resp;
mod resp_redis;
mod secret;
mod section;
mod session;
pub(crate) mod shared;
mod source;
mod strict;
mod token_keys;
mod units;
mod warnings;

#[cfg(feature = "local")]
use std::collections::BTreeMap;
use std::ffi::OsString;
#[cfg(feature = "local")]
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ::config::{Map, Value};
use serde::de::DeserializeOwned;

pub use error::{ConfigError, Fault, Problem};
// The types in `Fault`.
pub use ::protocol::Copies;
pub use ::session::{SessionLimits, TokenKeys};
#[doc(hidden)]
pub use credentials::{app_for_operator, node_for_operator, operator_from, operator_from_env};
#[doc(hidden)]
pub use effective::EffectiveSetting;
pub use memory::Memory;
pub use persistence::{PersistenceSection, WithoutAllLogs};
#[doc(hidden)]
pub use program::Program;
#[doc(hidden)]
pub use replication::copies;
#[doc(hidden)]
pub use resp::{MaxmemoryPolicy, RespAddress, RespSection};
#[doc(hidden)]
pub use resp_redis::RespRedis;
pub use secret::generate_secret;
pub use section::{
    AtMax, ClusterSection, CookieSection, LimitsSection, NodeSection, ReplicationSection, SameSite,
    SessionSection, WithoutMajority,
};
pub use token_keys::TokenKeyFile;
#[doc(hidden)]
pub use token_keys::generate_token_key;
pub use transport::{
    ClusterName, Identity, IdentityError, NameError as NodeNameError, NodeName, RevocationPaths,
    StartError as EndpointError, TlsPaths,
};
#[doc(hidden)]
pub use units::local_address;
pub use units::{Address, AddressError};

use check::Checker;
pub(crate) use host::name as host_name;
pub(crate) use replication::{describe_cluster, describe_copies, pending_replication};
use source::{Layers, Text};
pub(crate) use warnings::EMPTY_SEEDS;

/// The file with the newest revocation lists, in `node.data_dir` or else in `persistence.dir`. No
/// folder of a node can have this name.
const KEPT_REVOCATIONS: &str = "revoked.pem";

/// The settings of a node, for [`Replica::start`](crate::Replica::start).
///
/// A service reads them with [`from_env`](Self::from_env), or from a file with
/// [`load`](Self::load). The module [`config`](crate::config) shows what to set.
///
/// # Example
///
/// A test can give them as text:
///
/// ```
/// use replica::{Config, config::generate_secret};
///
/// let secret = generate_secret(); // all nodes need the same one
/// let text = format!(
///     "cluster.secret = '{secret}'
///      cluster.seeds = ['10.0.0.1', '10.0.0.2', '10.0.0.3']
///      persistence.dir = 'sessions'
///      session.idle_timeout = '10m'"
/// );
/// let config = Config::from_toml(&text, ".")?;
/// assert_eq!(config.session().idle_timeout.as_secs(), 600);
/// assert!(config.session().cookie.secure); // a default
/// # Ok::<(), replica::config::ConfigError>(())
/// ```
///
/// Reading checks every key and value, and there are no setters. `Debug` hides the secrets, and the
/// values in `[app]`.
#[derive(Clone, Debug)]
pub struct Config {
    node: NodeSection,
    cluster: ClusterSection,
    replication: ReplicationSection,
    session: SessionSection,
    /// `None` if the node uses certificate files.
    secrets: Option<secret::Secrets>,
    tls: TlsPaths,
    revoked: PathBuf,
    limits: LimitsSection,
    persistence: PersistenceSection,
    resp: RespSection,
    program: Program,
    layers: Layers,
    /// Warnings about a file or variables that exist, but were not read.
    unread: Vec<String>,
    /// The folder in `persistence.dir` that gives this node its name, unless the name is configured.
    naming_folder: Option<PathBuf>,
}

impl Config {
    /// Reads the settings from environment variables, without a file.
    ///
    /// ```no_run
    /// # use replica::{Config, Replica};
    /// # async fn start() -> Result<(), replica::StartError> {
    /// let replica = Replica::start(Config::from_env()?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Three variables are enough, the same on every node:
    ///
    /// - `REPLICA__CLUSTER__SECRET`: the output of `openssl rand -hex 32` or `replica-node secret`.
    /// - `REPLICA__CLUSTER__SEEDS`: a DNS name of all nodes, or their addresses with commas.
    /// - `REPLICA__PERSISTENCE__DIR`: a folder in which sessions survive a stop of all nodes. Without
    ///   a disk, set `REPLICA__PERSISTENCE__ENABLED=false` instead.
    ///
    /// # Errors
    /// Same as [`load`](Self::load).
    pub fn from_env() -> Result<Self, ConfigError> {
        let mut config = Self::read(&[], std::env::vars_os())?;
        config.unread.extend(warnings::unread_file());
        Ok(config)
    }

    /// Reads a file. Environment variables override it: `REPLICA__SESSION__IDLE_TIMEOUT` sets
    /// `session.idle_timeout`.
    ///
    /// ```no_run
    /// let config = replica::Config::load("node.toml")?;
    /// # Ok::<(), replica::config::ConfigError>(())
    /// ```
    ///
    /// The module [`config`](crate::config) shows such a file.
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
    /// See the example of [`Config`].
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
        let settings = Text::new("settings", Path::new("."), settings);
        Self::read(&[Self::local_defaults(members), settings], [])
    }

    #[cfg(feature = "local")]
    fn local_defaults(members: &BTreeMap<String, SocketAddr>) -> Text {
        let ip = members.values().next().map_or_else(|| [127, 0, 0, 1].into(), SocketAddr::ip);
        let ack = if members.len() == 1 { "local" } else { "one" };
        let members: Vec<String> =
            members.iter().map(|(name, address)| format!("{name} = \"{address}\"")).collect();
        let text = format!(
            "node = {{ listen = \"{ip}:0\", drain_grace = \"0s\" }}\n\
             cluster = {{ name = \"local\", members = {{ {} }} }}\n\
             replication = {{ ack = \"{ack}\" }}\n\
             session = {{ cookie = {{ secure = false }} }}",
            members.join(", ")
        );
        Text::new("defaults", Path::new("."), &text)
    }

    /// The configuration of a node alone, if the file or the environment asks for a Redis port and
    /// says nothing of a cluster. Start it with `Replica::start_alone`.
    ///
    /// # Errors
    /// Same as [`load`](Self::load).
    #[cfg(feature = "local")]
    #[doc(hidden)]
    pub fn load_if_alone(path: Option<&Path>) -> Result<Option<Self>, ConfigError> {
        let mut texts = Vec::from_iter(path.map(Text::read).transpose()?);
        let layers = Layers::new(&texts, std::env::vars_os())?;
        let is_set = |key| layers.find(key).is_some();
        if !is_set(resp::LISTEN) || is_set("cluster") || is_set("tls") {
            return Ok(None);
        }
        let name = layers.find("node.name").and_then(|name| name.to_string().parse().ok());
        let name = name.map_or_else(|| "local".to_owned(), |name: NodeName| name.to_string());
        let member = (name, SocketAddr::from(([127, 0, 0, 1], units::PORT)));
        texts.insert(0, Self::local_defaults(&[member].into()));
        Self::read(&texts, std::env::vars_os()).map(Some)
    }

    /// All keys that can be set, with their section, sorted. `cluster.members` and `app` accept
    /// further keys with any name.
    ///
    /// ```
    /// assert!(replica::Config::keys().iter().any(|key| key == "session.idle_timeout"));
    /// ```
    #[must_use]
    pub fn keys() -> Vec<String> {
        let layers = Layers::default();
        let mut checker = Checker::new(&layers);
        Self::read_sections(&mut checker, &layers);
        checker.known_keys().iter().map(|key| (*key).to_owned()).collect()
    }

    fn read(
        texts: &[Text],
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let layers = Layers::new(texts, variables)?;
        let mut checker = Checker::new(&layers);
        let config = Self::read_sections(&mut checker, &layers);
        // A misspelled variable is the likely cause of a missing key.
        checker.finish().map_err(|error| error.with(warnings::misspelled_variables(&layers)))?;
        Ok(config.expect("a section is missing only after a problem"))
    }

    /// The result is valid only if `checker` has found no problem.
    fn read_sections(checker: &mut Checker<'_>, layers: &Layers) -> Option<Self> {
        let node = node::read(checker);
        let cluster = cluster::read(checker);
        let secrets = secret::read(checker);
        let members = cluster.as_ref().map_or(0, |cluster| cluster.members.len());
        let replication = replication::read(checker, members);
        let session = session::read(checker);
        let tls = TlsPaths {
            ca: checker.path("tls.ca", "ca.pem"),
            cert: checker.path("tls.cert", "node.pem"),
            key: checker.path("tls.key", "node.key"),
        };
        let revoked = checker.path("tls.revoked", "revoked.pem");
        let limits = limits::read(checker);
        let persistence = persistence::read(checker, cluster.as_ref());
        let resp = resp::read(checker);
        let cluster = cluster?;
        let layers = layers.clone();
        if let Some(name) = &node.name {
            cluster::check_own_member(checker, "node.name", name, &node, &cluster);
        } else if cluster.is_fixed() && secrets.is_some() {
            checker
                .require("node.name", "name = \"…\" to [node]: this node's key in cluster.members");
        }
        Some(Self {
            node,
            cluster,
            replication,
            session,
            secrets,
            tls,
            revoked,
            limits,
            persistence,
            resp,
            program: Program::default(),
            layers,
            unread: Vec::new(),
            naming_folder: None,
        })
    }

    /// Reads your program's own settings from the section `[app]`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// #[derive(serde::Deserialize)]
    /// #[serde(deny_unknown_fields)] // detects misspelled keys
    /// struct App {
    ///     port: u16, // `port` in `[app]`, or REPLICA__APP__PORT
    /// }
    ///
    /// let replica = replica::Replica::local_with("app.port = 8080").await?;
    /// let app: App = replica.config().app()?;
    /// assert_eq!(app.port, 8080);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// A value is missing or has the wrong type.
    pub fn app<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        let empty = Value::new(None, Map::<String, Value>::new());
        let value = self.layers.find(keys::APP).unwrap_or(&empty);
        strict::read(&self.layers, keys::APP, value).map_err(|problem| (*problem).into())
    }

    /// The section `[node]`: the name and the addresses of this node, and how it stops.
    #[must_use]
    pub fn node(&self) -> &NodeSection {
        &self.node
    }

    /// Names a node whose name is arbitrary after its folder in `persistence.dir`.
    pub(crate) fn adopt_name(&mut self, name: NodeName) {
        debug_assert!(self.has_arbitrary_name());
        self.naming_folder = self.persistence.dir.as_ref().map(|dir| dir.join(name.as_str()));
        self.node.name = Some(name);
    }

    /// What to do if another process has the name of this node.
    pub(crate) fn same_name_remedy(&self) -> String {
        match &self.naming_folder {
            Some(folder) => format!(
                "this node is named after its folder {folder:?}. If that folder was copied, as in \
                 a machine image, stop the node on each copy, delete the folder there, and start \
                 the node again"
            ),
            None if self.has_secret() => "give each node its own node.name".to_owned(),
            None => "give each node its own certificate with `replica-node cert node`".to_owned(),
        }
    }

    /// True if the node may issue its certificate for any name.
    pub(crate) fn has_arbitrary_name(&self) -> bool {
        self.has_secret() && self.node.name.is_none()
    }

    /// The section `[cluster]`: how the nodes find each other, and what they do without a majority.
    #[must_use]
    pub fn cluster(&self) -> &ClusterSection {
        &self.cluster
    }

    /// The section `[replication]`: how many nodes hold a session, and how many confirm a write.
    #[must_use]
    pub fn replication(&self) -> &ReplicationSection {
        &self.replication
    }

    /// The section `[session]`: timeouts, size limits and cookies.
    #[must_use]
    pub fn session(&self) -> &SessionSection {
        &self.session
    }

    /// True if the node issues its own certificate with `cluster.secret`; false if it reads the
    /// files of `[tls]`.
    #[must_use]
    pub fn has_secret(&self) -> bool {
        self.secrets.is_some()
    }

    /// The section `[tls]`: the paths of this node's certificate, its key and the CA certificate.
    ///
    /// These files secure the connections between nodes, and have nothing to do with your HTTPS. A
    /// node that [has a secret](Self::has_secret) does not read them.
    #[must_use]
    pub fn tls(&self) -> &TlsPaths {
        &self.tls
    }

    /// `tls.revoked`, and the file in which this node keeps the newest revocation lists for its
    /// next start. A cluster with a secret has no revocation lists.
    #[must_use]
    pub fn revocation(&self) -> RevocationPaths {
        if self.has_secret() {
            return RevocationPaths::default();
        }
        let folder = self.node.data_dir.as_ref().or(self.persistence.dir.as_ref());
        let kept = folder.map(|folder| folder.join(KEPT_REVOCATIONS));
        RevocationPaths { given: Some(self.revoked.clone()), kept }
    }

    /// The section `[limits]`: limits of memory, and of the traffic between nodes.
    #[must_use]
    pub fn limits(&self) -> &LimitsSection {
        &self.limits
    }
}

/// Checks that the file and the variables in this module's documentation are valid and equal.
///
/// ```
/// use replica::{Config, config::generate_secret};
///
/// let page = std::fs::read_to_string("src/config/overview.md")?;
/// let block = |language| page.split("```").find_map(|part| part.strip_prefix(language)).unwrap();
/// let secret = generate_secret();
/// let secret = [("REPLICA__CLUSTER__SECRET", secret.as_str())];
///
/// let file = tempfile::NamedTempFile::new()?;
/// std::fs::write(&file, block("toml"))?;
/// let from_file = Config::load_with(&[&file], secret)?;
///
/// let variables = block("sh").split_whitespace().filter_map(|word| word.split_once('='));
/// std::fs::write(&file, "")?;
/// let from_variables = Config::load_with(&[&file], variables.chain(secret))?;
///
/// assert_eq!(from_file.cluster(), from_variables.cluster());
/// assert_eq!(from_file.replication(), from_variables.replication());
/// assert_eq!(from_file.session(), from_variables.session());
/// assert_eq!(from_file.persistence(), from_variables.persistence());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(doctest)]
struct Overview;
