//! The identity of a node or operator: its certificate and key, and the trusted authorities.
//! [`credentials`](crate::tls::credentials) reads and checks the files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls_pki_types::UnixTime;
use thiserror::Error;

use crate::name::{ClusterName, NodeName};
use crate::tls::credentials::Credentials;
use crate::tls::issue::{Ca, IssueError, Validity};
use crate::tls::revocation::Revocations;
use crate::tls::revocation::files::{self, RevocationFileError, RevocationPaths};
use crate::tls::subject::SubjectError;

/// Size limit of a PEM file, in bytes. A typical certificate chain has a few thousand.
pub const PEM_BYTES_MAX: u64 = 1 << 20;

/// Paths of the TLS files of a node or an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPaths {
    /// Certificates of the trusted authorities (PEM, one or more).
    pub ca: PathBuf,
    /// Certificate of the node or operator, followed by intermediates (PEM).
    pub cert: PathBuf,
    /// Private key of the certificate (PEM).
    pub key: PathBuf,
}

impl TlsPaths {
    /// What messages show for an identity without files.
    pub(super) fn in_memory() -> Self {
        let [ca, cert, key] =
            ["ca", "cert", "key"].map(|part| format!("({part} in memory)").into());
        Self { ca, cert, key }
    }
}

/// One of the files in [`TlsPaths`]. `Display` prints the expected content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
pub enum TlsFile {
    /// [`TlsPaths::ca`].
    #[strum(to_string = "CA certificate")]
    Ca,
    /// [`TlsPaths::cert`].
    #[strum(to_string = "certificate")]
    Cert,
    /// [`TlsPaths::key`].
    #[strum(to_string = "private key")]
    Key,
}

/// The kind of a certificate's holder. `Display` prints the subcommand of `cert` that issues it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Holder {
    /// A node.
    Node,
    /// An operator.
    Operator,
}

/// Why the files are not a valid identity. Each message names the file, the problem and the remedy.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// A file is missing or cannot be read.
    #[error("cannot read {what} {path}: {source}; create it with `cert`, or correct the path")]
    Read {
        /// The expected content.
        what: TlsFile,
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// Other users can read the private key and could impersonate its holder.
    #[error(
        "the private key {path} can be read by others (permissions {permissions:04o}); run: chmod \
         600 {path}"
    )]
    Exposed {
        /// The key.
        path: PathBuf,
        /// Its permissions.
        permissions: u32,
    },
    /// The file contains no PEM section of the expected kind.
    #[error(
        "{path} contains no {what} in PEM format (text in UTF-8, without a passphrase); use the \
         file that `cert` wrote"
    )]
    NotPem {
        /// The expected content.
        what: TlsFile,
        /// The file.
        path: PathBuf,
    },
    /// The certificate cannot be parsed or verified.
    #[error("the {what} {path} is unusable: {}", explain(*.what, .detail))]
    Unusable {
        /// The expected content.
        what: TlsFile,
        /// The file.
        path: PathBuf,
        /// The verification error.
        detail: webpki::Error,
    },
    /// The private key cannot be used.
    #[error("the private key {path} is unusable; reissue it with `cert {holder}`")]
    UnusableKey {
        /// The key.
        path: PathBuf,
        /// The expected holder.
        holder: Holder,
    },
    /// The certificate and the key do not match.
    #[error(
        "the key {key} does not belong to the certificate {cert}; use the pair that was issued \
         together"
    )]
    KeyMismatch {
        /// The certificate.
        cert: PathBuf,
        /// The key.
        key: PathBuf,
    },
    /// The certificate is no longer valid.
    #[error(
        "the certificate {path} has expired; issue a new one with `cert {holder}`, or correct this \
         machine's clock"
    )]
    Expired {
        /// The certificate.
        path: PathBuf,
        /// Its holder.
        holder: Holder,
    },
    /// The certificate is not valid yet.
    #[error(
        "the certificate {path} is not valid yet; correct this machine's clock, or reissue it with \
         `cert {holder}`"
    )]
    NotYetValid {
        /// The certificate.
        path: PathBuf,
        /// Its holder.
        holder: Holder,
    },
    /// The certificate was issued by another authority.
    #[error(
        "the certificate {cert} was not issued by the authority in {ca}; issue it with this \
         cluster's authority"
    )]
    OtherAuthority {
        /// The certificate.
        cert: PathBuf,
        /// The authority.
        ca: PathBuf,
    },
    /// The certificate is for another cluster.
    #[error(
        "the certificate {path} is for cluster {found}, not for {expected}; correct the cluster \
         name (`cluster.name`), or issue a certificate for {expected}"
    )]
    OtherCluster {
        /// The certificate.
        path: PathBuf,
        /// The cluster in the certificate.
        found: ClusterName,
        /// The configured cluster.
        expected: ClusterName,
    },
    /// The certificate belongs to an operator or an authority.
    #[error(
        "the certificate {path} is an operator's or the authority's, not a node's; issue one \
         with `cert node`"
    )]
    NotANode {
        /// The certificate.
        path: PathBuf,
    },
    /// The certificate belongs to a node or an authority.
    #[error(
        "the certificate {path} is a node's or the authority's, not an operator's; issue one \
         with `cert operator`"
    )]
    NotAnOperator {
        /// The certificate.
        path: PathBuf,
    },
    /// The certificate contains no valid name.
    #[error("the certificate {path} names no {holder}: {source}; issue it with `cert {holder}`")]
    NoHolder {
        /// The certificate.
        path: PathBuf,
        /// The expected holder.
        holder: Holder,
        /// The problem with the name.
        source: SubjectError,
    },
}

/// The cause and the remedy of a failed verification.
fn explain(what: TlsFile, detail: &webpki::Error) -> String {
    use webpki::Error as Detail;

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other errors are rare")]
    let cause = match detail {
        Detail::CertRevoked => return "it is revoked; replace it with `cert renew`".to_owned(),
        Detail::CertExpired { .. } if what == TlsFile::Ca => {
            return "it has expired; create a new authority with `cert ca`".to_owned();
        }
        Detail::CertExpired { .. } => {
            return "the authority that issued it has expired; get one of a valid authority"
                .to_owned();
        }
        Detail::RequiredEkuNotFoundContext(usages) => {
            let is_client = usages.required == webpki::KeyUsage::client_auth();
            let usage = if is_client { "clientAuth" } else { "serverAuth" };
            return format!(
                "it lacks the extended key usage {usage}; a node needs serverAuth and clientAuth, \
                 an operator clientAuth"
            );
        }
        Detail::BadDer | Detail::BadDerTime | Detail::TrailingData(_) => "it is damaged",
        Detail::CaUsedAsEndEntity => "it is marked as an authority (CA:TRUE)",
        Detail::EndEntityUsedAsCa => "its issuer is not marked as an authority (CA:TRUE)",
        Detail::PathLenConstraintViolated => "its root allows fewer intermediates (pathlen)",
        Detail::NameConstraintViolation => "its authority may not issue this name",
        Detail::UnsupportedCertVersion => "it is not of X.509 version 3",
        Detail::UnsupportedCriticalExtension => "it has an unknown critical extension",
        Detail::UnsupportedSignatureAlgorithmContext(_)
        | Detail::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "it is signed with an unsupported algorithm, such as SHA-1"
        }
        other => &format!("it fails the check {other}"),
    };
    format!("{cause}; use the file that `cert` wrote")
}

impl IdentityError {
    /// The file to correct. If two files do not match, it is the one that belongs to this node
    /// alone.
    pub fn file(&self) -> TlsFile {
        match self {
            Self::Read { what, .. } | Self::NotPem { what, .. } | Self::Unusable { what, .. } => {
                *what
            }
            Self::Exposed { .. } | Self::UnusableKey { .. } | Self::KeyMismatch { .. } => {
                TlsFile::Key
            }
            Self::Expired { .. }
            | Self::NotYetValid { .. }
            | Self::OtherAuthority { .. }
            | Self::OtherCluster { .. }
            | Self::NotANode { .. }
            | Self::NotAnOperator { .. }
            | Self::NoHolder { .. } => TlsFile::Cert,
        }
    }
}

/// Certificate, key and trusted authorities of a node. They match each other.
///
/// `Debug` prints only the names.
#[derive(Clone, derive_more::Debug)]
#[debug("Identity {{ name: {}, cluster: {}, .. }}", credentials.name, credentials.cluster)]
pub struct Identity {
    pub(crate) credentials: Arc<Credentials>,
    paths: TlsPaths,
    /// True if there are no files to reload.
    pub(crate) is_in_memory: bool,
}

impl Identity {
    /// Loads and checks the files.
    ///
    /// # Errors
    /// Each [`IdentityError`] names the file, the problem and the remedy.
    pub fn load(paths: &TlsPaths, cluster: &ClusterName) -> Result<Self, IdentityError> {
        let credentials = Arc::new(Credentials::load(paths, Holder::Node, cluster)?);
        Ok(Self { credentials, paths: paths.clone(), is_in_memory: false })
    }

    /// Issues an identity that exists only in memory. It is never reloaded.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error.
    pub fn in_memory(ca: &Ca, name: &NodeName, validity: Validity) -> Result<Self, IssueError> {
        let issued = ca.node(name, validity)?;
        let trusted = &ca.files().cert_pem;
        Ok(Self::without_files(Credentials::issued(trusted, issued, Holder::Node, ca.cluster())?))
    }

    pub(super) fn without_files(credentials: Credentials) -> Self {
        Self {
            credentials: Arc::new(credentials),
            paths: TlsPaths::in_memory(),
            is_in_memory: true,
        }
    }

    /// The name of this node, from its certificate.
    pub fn name(&self) -> &NodeName {
        &self.credentials.name
    }

    /// The cluster of this node.
    pub fn cluster(&self) -> &ClusterName {
        &self.credentials.cluster
    }

    /// The files that this identity was read from.
    pub fn paths(&self) -> &TlsPaths {
        &self.paths
    }

    /// Checks whether this node would accept a file of revocation lists. A missing file is valid.
    ///
    /// # Errors
    /// The problem and its remedy.
    pub fn check_revocations(&self, file: &Path) -> Result<(), RevocationFileError> {
        files::learn(file, &Revocations::trial(self.credentials.authorities.clone()))
    }

    /// Checks that no list in these files revokes the certificate. Ignores invalid files.
    ///
    /// # Errors
    /// Every other node would refuse it.
    pub fn check_not_revoked(&self, lists: &RevocationPaths) -> Result<(), IdentityError> {
        let revocations = Revocations::trial(self.credentials.authorities.clone());
        for file in lists.kept.iter().chain(&lists.given) {
            // The endpoint reports them when it starts.
            let _ = files::learn(file, &revocations);
        }
        if !revocations.revokes(&self.credentials.certified.cert) {
            return Ok(());
        }
        let (path, detail) = (self.paths.cert.clone(), webpki::Error::CertRevoked);
        Err(IdentityError::Unusable { what: TlsFile::Cert, path, detail })
    }

    /// Checks that the root of the certificate has not expired. Nodes accept it even then, because
    /// TLS ignores the dates of a root.
    ///
    /// # Errors
    /// It has expired.
    pub fn check_authority(&self) -> Result<(), IdentityError> {
        let expired = self.credentials.root_lifetime.filter(|it| it.is_over(SystemTime::now()));
        let Some(expired) = expired else { return Ok(()) };
        let not_after = UnixTime::since_unix_epoch(Duration::from_secs(expired.until()));
        let detail = webpki::Error::CertExpired { time: UnixTime::now(), not_after };
        Err(IdentityError::Unusable { what: TlsFile::Ca, path: self.paths.ca.clone(), detail })
    }

    /// Derives 32 secret bytes from the key file, or from the cluster's secret and this node's name.
    /// Each use needs its own `label`.
    pub(crate) fn derive(&self, label: &str) -> [u8; 32] {
        self.credentials.secret.mac(label.as_bytes())
    }
}

/// Certificate, key and trusted authorities of an operator. They match each other.
///
/// `Debug` prints only the names.
#[derive(Clone, derive_more::Debug)]
#[debug("OperatorIdentity {{ name: {}, cluster: {}, .. }}", credentials.name, credentials.cluster)]
pub struct OperatorIdentity {
    pub(crate) credentials: Arc<Credentials>,
}

impl OperatorIdentity {
    /// Loads and checks the files, as strictly as those of a node.
    ///
    /// # Errors
    /// Each [`IdentityError`] names the file, the problem and the remedy.
    pub fn load(paths: &TlsPaths, cluster: &ClusterName) -> Result<Self, IdentityError> {
        Ok(Self { credentials: Arc::new(Credentials::load(paths, Holder::Operator, cluster)?) })
    }

    /// Reads the cluster from an operator's certificate. Only [`load`](Self::load) verifies it.
    ///
    /// # Errors
    /// The file cannot be read, or is not the certificate of an operator.
    pub fn cluster_of(certificate: &Path) -> Result<ClusterName, IdentityError> {
        crate::tls::credentials::cluster_of_operator(certificate)
    }

    /// The cluster of the operator.
    pub fn cluster(&self) -> &ClusterName {
        &self.credentials.cluster
    }
}
