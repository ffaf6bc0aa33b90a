//! Reads and checks the certificates and keys that the configuration names.
//! Problems are reported like all others, at the key to correct.

use std::fmt::Display;
use std::path::Path;

use protocol::Copies;
use serde::de::DeserializeOwned;
use session::TokenKeys;
use transport::issue::IssueError;
use transport::{ClusterName, Identity, IdentityError, NodeName, OperatorIdentity, TlsFile};

use super::check::Checker;
use super::cluster::{self, check_own_member};
use super::error::{ConfigError, Fault};
use super::secret::{self, Secrets};
use super::source::{Layers, Text};
use super::token_keys::{self, TokenKeyFile};
use super::{Config, NodeSection, host, keys, node, persistence, resp, strict};

const TLS_CERT: &str = "tls.cert";

impl Config {
    /// Reads the certificate, the key and the CA certificate of this node. Checks them against each
    /// other, the clock and the rest of the configuration. With a secret it issues a certificate
    /// instead; without `node.name`, each call then chooses a new name.
    ///
    /// # Errors
    /// A file is missing, invalid, revoked or does not match the others; or [`check_start`] fails.
    ///
    /// [`check_start`]: Self::check_start
    pub fn identity(&self) -> Result<Identity, ConfigError> {
        let identity = match &self.secrets {
            Some(secrets) => {
                let name = self.node.name.clone().unwrap_or_else(host::new_node_name);
                let authority = secrets.authority(&self.cluster.name);
                let issued = authority.and_then(|authority| authority.node(&name));
                issued.map_err(|error| refused_issue(&self.layers, &error))?
            }
            None => Identity::load(&self.tls, &self.cluster.name)
                .and_then(|it| it.check_not_revoked(&self.revocation()).map(|()| it))
                .map_err(|error| self.refused_identity(error))?,
        };
        self.check_start(identity.name())?;
        Ok(identity)
    }

    /// Issues the identity of an operator with the secret; `None` without a secret.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    #[doc(hidden)]
    pub fn operator_identity(&self) -> Result<Option<OperatorIdentity>, ConfigError> {
        let issue = |secrets| operator(secrets, &self.cluster.name, &self.layers);
        self.secrets.as_ref().map(issue).transpose()
    }

    /// Reads the token key file, or derives the keys from the secrets.
    ///
    /// # Errors
    /// Same as [`TokenKeyFile::open`].
    pub fn token_keys(&self) -> Result<TokenKeys, ConfigError> {
        Ok(self.open_token_keys()?.1)
    }

    /// The keys, and the file to reload if they come from one.
    pub(crate) fn open_token_keys(&self) -> Result<(Option<TokenKeyFile>, TokenKeys), ConfigError> {
        let path = &self.session.token_keys;
        let refused = |fault| self.refused(token_keys::KEY, format!("{path:?}"), fault);
        let Some(secrets) = &self.secrets else {
            let (file, keys) = TokenKeyFile::read(path, &self.cluster.name).map_err(refused)?;
            return Ok((Some(file), keys));
        };
        // A cluster that has moved from files to a secret still accepts its earlier tokens.
        let earlier = match self.layers.find(token_keys::KEY) {
            Some(_) => token_keys::read(path).and_then(|text| token_keys::keys(&text)),
            None => Ok(Vec::new()),
        };
        Ok((None, secrets.token_keys(&self.cluster.name, earlier.map_err(refused)?)))
    }

    /// Checks the configuration against the name in the certificate and against the features of
    /// this release. Call it before starting anything.
    ///
    /// # Errors
    /// The certificate is for another node than `node.name`, or for a node that is not in
    /// `cluster.members`. Or the node has seeds, and sets neither `persistence.dir` nor
    /// `persistence.enabled`.
    pub fn check_start(&self, certificate: &NodeName) -> Result<(), ConfigError> {
        let mut checker = Checker::new(&self.layers);
        if self.cluster.is_fixed() && self.replication.copies != Copies::All {
            checker.refuse("replication.mode", Fault::FixedMembers);
        }
        persistence::check_is_chosen(&mut checker, &self.cluster);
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

    fn refused_identity(&self, error: IdentityError) -> ConfigError {
        let (key, path) = match error.file() {
            TlsFile::Ca => ("tls.ca", &self.tls.ca),
            TlsFile::Cert => (TLS_CERT, &self.tls.cert),
            TlsFile::Key => ("tls.key", &self.tls.key),
        };
        self.refused(key, format!("{path:?}"), Fault::Identity(Box::new(error)))
    }

    /// Fails if the certificate of the authority has expired.
    pub(crate) fn check_authority(&self, identity: &Identity) -> Result<(), ConfigError> {
        identity.check_authority().map_err(|error| self.refused_identity(error))
    }

    /// Fails if `node.advertise` is a wildcard, which a node ignores.
    pub(crate) fn check_advertise(&self) -> Result<(), ConfigError> {
        node::check_advertise(&self.layers)
    }

    /// Blames a key for a fault. `default` is shown if the key is not set.
    pub(crate) fn refused(&self, key: &str, default: impl Display, fault: Fault) -> ConfigError {
        self.layers.problem(key, Some(self.layers.shown_or(key, default)), fault).into()
    }
}

/// Issues the identity of an operator with the secret in the environment; `None` if there is none.
/// Unlike [`Config::from_env`], this needs no seeds.
///
/// # Errors
/// The secret or the name of the cluster is invalid.
pub fn operator_from_env() -> Result<Option<OperatorIdentity>, ConfigError> {
    operator_from(None)
}

/// The same with a file, which the environment overrides.
///
/// # Errors
/// Also if the file cannot be read.
pub fn operator_from(file: Option<&Path>) -> Result<Option<OperatorIdentity>, ConfigError> {
    let layers = read_layers(file)?;
    let mut checker = Checker::new(&layers);
    if !secret::is_set(&checker) {
        return Ok(None);
    }
    let found = secret::read(&mut checker).zip(cluster::name(&mut checker));
    ConfigError::check(checker.into_problems())?;
    found.map(|(secrets, cluster)| operator(&secrets, &cluster, &layers)).transpose()
}

/// Reads only `[node]`, because the shell of an operator may lack other variables of the node.
///
/// # Errors
/// The file cannot be read, or that section is invalid.
pub fn node_for_operator(file: Option<&Path>) -> Result<NodeSection, ConfigError> {
    let layers = read_layers(file)?;
    let mut checker = Checker::new(&layers);
    let node = node::read(&mut checker);
    ConfigError::check(checker.into_problems())?;
    Ok(node)
}

/// Reads only `[app]`, for the same reason, and whether `resp.listen` is set.
///
/// # Errors
/// The file cannot be read, or that section is invalid.
pub fn app_for_operator<T: DeserializeOwned + Default>(
    file: Option<&Path>,
) -> Result<(T, bool), ConfigError> {
    let layers = read_layers(file)?;
    let app = layers.find(keys::APP).map(|app| strict::read(&layers, keys::APP, app));
    let app = app.transpose().map_err(|problem| ConfigError::from(*problem))?;
    Ok((app.unwrap_or_default(), layers.find(resp::LISTEN).is_some()))
}

fn read_layers(file: Option<&Path>) -> Result<Layers, ConfigError> {
    Layers::new(file.map(Text::read).transpose()?.as_slice(), std::env::vars_os())
}

fn operator(
    secrets: &Secrets,
    cluster: &ClusterName,
    layers: &Layers,
) -> Result<OperatorIdentity, ConfigError> {
    let name = host::new_node_name();
    let issued = secrets.authority(cluster).and_then(|authority| authority.operator(&name));
    issued.map_err(|error| refused_issue(layers, &error))
}

fn refused_issue(layers: &Layers, error: &IssueError) -> ConfigError {
    layers.problem(secret::SECRET, None, Fault::Issue(error.to_string())).into()
}
