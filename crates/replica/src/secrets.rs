//! The keys and certificates of a node: from the cluster's secret, from files, or generated for nodes
//! in this process.

use session::TokenKeys;
#[cfg(feature = "local")]
use transport::issue::{Ca, Validity};
use transport::{Identity, RevocationPaths};

use crate::config::{Config, TokenKeyFile};
use crate::error::StartError;

/// Validity of certificates that are not renewed while the process runs.
#[cfg(feature = "local")]
const LIFETIME_DAYS: u16 = 3_650;

/// The keys and certificates of a node.
pub(crate) struct Secrets {
    pub(crate) identity: Identity,
    pub(crate) revocation: RevocationPaths,
    /// The file of `keys`, if there is one to reload.
    pub(crate) key_file: Option<TokenKeyFile>,
    pub(crate) keys: TokenKeys,
}

impl Secrets {
    /// Derives them from the secret, or reads the files that the configuration names.
    pub(crate) fn load(config: &Config) -> Result<Self, StartError> {
        let identity = config.identity()?;
        let revocation = config.revocation();
        let (key_file, keys) = config.open_token_keys()?;
        Ok(Self { identity, revocation, key_file, keys })
    }

    /// Generates the secrets of all `cluster.members`. They exist only in this process, so no other
    /// node can join.
    #[cfg(feature = "local")]
    pub(crate) fn generate(config: &Config) -> Result<Vec<Self>, StartError> {
        let cluster = config.cluster();
        let validity = Validity::days(LIFETIME_DAYS);
        let ca = Ca::create(&cluster.name, validity).map_err(StartError::Certificate)?;
        let mut key = vec![0; 32];
        getrandom::fill(&mut key).map_err(StartError::Random)?;
        let secrets = |name| {
            let identity = Identity::in_memory(&ca, name, validity);
            let keys = TokenKeys::new(vec![key.clone()], cluster.name.as_str().as_bytes());
            Ok(Self {
                identity: identity.map_err(StartError::Certificate)?,
                revocation: RevocationPaths { given: None, kept: None },
                key_file: None,
                keys: keys.expect("there is a key"),
            })
        };
        cluster.members.keys().map(secrets).collect()
    }
}
