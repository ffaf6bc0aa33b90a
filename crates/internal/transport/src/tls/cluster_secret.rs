//! Certificates from a shared secret. Every process derives the same authority from the secret, and
//! issues its own certificate with it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hkdf::Hkdf;
use sha2::Sha256;

use crate::name::{ClusterName, NodeName};
use crate::tls::credentials::Credentials;
use crate::tls::identity::{Holder, Identity, OperatorIdentity};
use crate::tls::issue::{Ca, IssueError, NEVER, Validity};
use crate::tls::secret::Secret;

/// Start of the validity, in Unix time. It is in the past on any clock. Not 0, because `Lifetime`
/// needs a time at which the certificate is not valid yet.
const ALWAYS: Duration = Duration::from_secs(1);

/// The secret that all nodes of a cluster share. `Debug` hides it.
#[derive(Clone, derive_more::Debug)]
#[debug("ClusterSecret {{ .. }}")]
pub struct ClusterSecret([u8; Self::BYTES]);

impl ClusterSecret {
    /// Length of a secret in bytes.
    pub const BYTES: usize = 32;

    /// The bytes must be random: certificates allow anybody to test guesses offline.
    pub const fn new(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    /// Derives a key with HKDF-SHA-256. Each cluster and each `purpose` has its own.
    pub fn derive(&self, cluster: &ClusterName, purpose: &str) -> [u8; 32] {
        let mut key = [0; 32];
        Hkdf::<Sha256>::new(Some(cluster.as_str().as_bytes()), &self.0)
            .expand(purpose.as_bytes(), &mut key)
            .expect("HKDF can produce 32 bytes");
        key
    }
}

/// The authority that belongs to a secret.
#[derive(Debug)]
pub struct SecretAuthority {
    secret: ClusterSecret,
    ca: Ca,
    /// The certificates of this authority and of the other accepted ones, as PEM.
    trusted: String,
}

impl SecretAuthority {
    /// Its identities prove `secret`. They accept peers that prove it or one of `accepted`.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error.
    pub fn new(
        cluster: &ClusterName,
        secret: &ClusterSecret,
        accepted: &[ClusterSecret],
    ) -> Result<Self, IssueError> {
        let authority = |secret: &ClusterSecret| {
            Ca::from_seed(cluster, &secret.derive(cluster, "replica authority"), unlimited())
        };
        let ca = authority(secret)?;
        let mut trusted = ca.files().cert_pem.clone();
        for other in accepted {
            trusted += &authority(other)?.files().cert_pem;
        }
        Ok(Self { secret: secret.clone(), ca, trusted })
    }

    /// Issues the identity of a node.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error.
    pub fn node(&self, name: &NodeName) -> Result<Identity, IssueError> {
        let cluster = self.ca.cluster();
        let issued = self.ca.node(name, unlimited())?;
        let mut credentials = Credentials::issued(&self.trusted, issued, Holder::Node, cluster)?;
        // Each process has a new private key, but can reset the connections of a predecessor with
        // the same name. Under a new name it cannot, and peers notice the silence instead. With one
        // key for all names, anybody could make one node reset the connections of another, by
        // sending it their packets (RFC 9000, section 21.11).
        let lasting = self.secret.derive(cluster, &format!("replica node {name}"));
        credentials.secret = Secret::new(&lasting);
        Ok(Identity::without_files(credentials))
    }

    /// Issues the identity of an operator.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error.
    pub fn operator(&self, name: &NodeName) -> Result<OperatorIdentity, IssueError> {
        let issued = self.ca.operator(name, unlimited())?;
        let credentials =
            Credentials::issued(&self.trusted, issued, Holder::Operator, self.ca.cluster())?;
        Ok(OperatorIdentity { credentials: Arc::new(credentials) })
    }
}

/// An expiry would protect nothing: the key exists only in a process that also has the secret.
fn unlimited() -> Validity {
    Validity { from: SystemTime::UNIX_EPOCH + ALWAYS, until: SystemTime::UNIX_EPOCH + NEVER }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_from_a_secret_never_expires() {
        let secret = ClusterSecret::new([7; 32]);
        let authority = SecretAuthority::new(&"c1".parse().unwrap(), &secret, &[]).unwrap();
        let identity = authority.node(&"n1".parse().unwrap()).unwrap();
        let lifetime = identity.credentials.lifetime.unwrap();
        assert_eq!(lifetime.until(), NEVER.as_secs());
        assert_eq!(lifetime.warning(SystemTime::now()), None);
    }

    #[test]
    fn only_processes_of_one_name_share_their_reset_key() {
        let secret = ClusterSecret::new([7; 32]);
        let authority = SecretAuthority::new(&"c1".parse().unwrap(), &secret, &[]).unwrap();
        let key = |name: &str| authority.node(&name.parse().unwrap()).unwrap().derive("reset");
        assert_eq!(key("n1"), key("n1"));
        assert_ne!(key("n1"), key("n2"));
    }

    /// Nodes of different releases must derive the same keys.
    #[test]
    fn the_derivation_does_not_change() {
        let key = ClusterSecret::new([7; 32]).derive(&"c1".parse().unwrap(), "replica authority");
        assert_eq!(key[..8], [122, 11, 243, 255, 143, 126, 206, 92]);
    }
}
