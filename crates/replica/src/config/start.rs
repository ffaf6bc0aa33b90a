//! Startup checks of this machine and of the files that the configuration names.
//! Problems are reported like all others, at the key to correct.

use std::fmt::Display;

use membership::RaftStore;
use protocol::Copies;
use session::TokenKeys;
use transport::{Identity, IdentityError, NodeName, TlsFile};

use super::Config;
use super::check::Checker;
use super::cluster::check_own_member;
use super::error::{ConfigError, Fault};
use super::token_keys::{self, TokenKeyFile};
use crate::error::StartError;

const TLS_CERT: &str = "tls.cert";

impl Config {
    /// Reads the certificate, the key and the CA certificate of this node. Checks them against each
    /// other, the clock and the rest of the configuration.
    ///
    /// # Errors
    /// A file is missing, invalid or does not match the others; or [`check_start`] fails.
    ///
    /// [`check_start`]: Self::check_start
    pub fn identity(&self) -> Result<Identity, ConfigError> {
        let identity = Identity::load(&self.tls, &self.cluster.name)
            .map_err(|error| self.refused_identity(error))?;
        self.check_start(identity.name())?;
        Ok(identity)
    }

    /// Reads the token key file.
    ///
    /// # Errors
    /// Same as [`TokenKeyFile::open`].
    pub fn token_keys(&self) -> Result<TokenKeys, ConfigError> {
        Ok(self.open_token_keys()?.1)
    }

    /// Opens the Raft directory of the node with this name; `None` if it has none.
    pub(crate) fn open_store(&self, name: &NodeName) -> Result<Option<RaftStore>, ConfigError> {
        let directory = self.node.data_dir.as_ref().filter(|_| !self.cluster.is_fixed());
        let Some(directory) = directory else { return Ok(None) };
        let opened = RaftStore::open(directory, self.cluster.name.as_str(), name.as_str());
        opened.map(Some).map_err(|error| {
            self.refused("node.data_dir", format!("{directory:?}"), Fault::DataDir(error))
        })
    }

    pub(crate) fn open_token_keys(&self) -> Result<(TokenKeyFile, TokenKeys), ConfigError> {
        let path = &self.session.token_keys;
        TokenKeyFile::read(path, &self.cluster.name)
            .map_err(|fault| self.refused(token_keys::KEY, format!("{path:?}"), fault))
    }

    /// Checks the configuration against the name in the certificate and against the features of
    /// this release. Call it before starting anything.
    ///
    /// # Errors
    /// The certificate is for another node than `node.name`, or for a node that is not in
    /// `cluster.members`; or a setting is missing that members agreed at run time need.
    pub fn check_start(&self, certificate: &NodeName) -> Result<(), ConfigError> {
        let mut checker = Checker::new(&self.layers);
        if self.cluster.is_fixed() && self.replication.copies != Copies::All {
            checker.refuse("replication.mode", Fault::FixedMembers);
        }
        if !self.cluster.is_fixed() {
            self.check_agreed(&mut checker);
        }
        match &self.node.name {
            Some(name) if name != certificate => {
                let certificate = certificate.clone();
                checker.refuse("node.name", Fault::OtherCertificate { certificate });
            }
            Some(_) => {} // Already checked with the rest.
            None => {
                check_own_member(&mut checker, TLS_CERT, certificate, &self.node, &self.cluster);
            }
        }
        ConfigError::check(checker.into_problems())
    }

    /// Checks the settings of a node whose members are agreed at run time.
    fn check_agreed(&self, checker: &mut Checker<'_>) {
        if self.node.listen.ip().is_unspecified() {
            let example = "advertise = \"host:7001\" to [node]: other nodes need this node's \
             address, and node.listen is a wildcard address";
            checker.require("node.advertise", example);
        }
        if self.cluster.seeds.is_empty() {
            let example = "data_dir = \"data\" to [node]: a node without seeds founds a cluster \
             and stores the membership there";
            checker.require("node.data_dir", example);
        }
    }

    fn refused_identity(&self, error: IdentityError) -> ConfigError {
        let (key, path) = match error.file() {
            TlsFile::Ca => ("tls.ca", &self.tls.ca),
            TlsFile::Cert => (TLS_CERT, &self.tls.cert),
            TlsFile::Key => ("tls.key", &self.tls.key),
        };
        self.refused(key, format!("{path:?}"), Fault::Identity(Box::new(error)))
    }

    /// Converts the start error of the endpoint. It becomes a configuration error if a key can fix
    /// it.
    pub(crate) fn refused_start(&self, error: transport::StartError) -> StartError {
        use transport::StartError as Transport;
        let (key, default) = match &error {
            Transport::InUse { .. } | Transport::Listen { .. } => {
                ("node.listen", format!("\"{}\"", self.node.listen))
            }
            Transport::Tls(_) => (TLS_CERT, format!("{:?}", self.tls.cert)),
            Transport::Hello { .. } | Transport::Random(_) => return StartError::Transport(error),
        };
        StartError::Config(self.refused(key, default, Fault::Start(error)))
    }

    /// `default` is shown if the key is not set.
    fn refused(&self, key: &str, default: impl Display, fault: Fault) -> ConfigError {
        self.layers.problem(key, Some(self.layers.shown_or(key, default)), fault).into()
    }
}
