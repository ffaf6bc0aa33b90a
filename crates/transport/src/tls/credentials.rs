//! Reads the certificate, key and authorities from PEM files and checks them against each other
//! before use. This detects exposed, truncated, expired and mismatched files.

use std::fs::Metadata;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
#[cfg(feature = "aws-lc-rs")]
use rustls::crypto::aws_lc_rs::default_provider;
#[cfg(not(feature = "aws-lc-rs"))]
use rustls::crypto::ring::default_provider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor, UnixTime};
use sha2::{Digest as _, Sha256};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::name::{ClusterName, NodeName};
use crate::tls::expiry::Lifetime;
use crate::tls::identity::{
    Holder, IdentityError, MissingHolderName, PEM_BYTES_MAX, TlsFile, TlsPaths,
};
use crate::tls::secret::Secret;
use crate::tls::subject::Subject;

/// Proves the identity of a node or operator, and verifies others.
pub(crate) struct Credentials {
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) certified: Arc<CertifiedKey>,
    /// Derives keys that must be the same after a restart.
    pub(crate) secret: Secret,
    pub(crate) fingerprint: Fingerprint,
    /// `None` only if the certificate has no readable validity.
    pub(crate) lifetime: Option<Lifetime>,
}

/// Digest of the three files, to detect changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fingerprint(Vec<u8>);

/// Returns the current fingerprint of the files.
pub(crate) fn fingerprint(paths: &TlsPaths) -> Result<Fingerprint, IdentityError> {
    Ok(Files::read(paths)?.fingerprint())
}

impl Credentials {
    /// Loads the credentials and name of a node of this cluster.
    pub(crate) fn of_node(
        paths: &TlsPaths,
        cluster: &ClusterName,
    ) -> Result<(NodeName, Self), IdentityError> {
        Self::load(paths, Holder::Node, |certificate| node_name(&paths.cert, certificate, cluster))
    }

    /// Loads the credentials and name of an operator of this cluster.
    pub(crate) fn of_operator(
        paths: &TlsPaths,
        cluster: &ClusterName,
    ) -> Result<(NodeName, Self), IdentityError> {
        Self::load(paths, Holder::Operator, |certificate| {
            operator_name(&paths.cert, certificate, cluster)
        })
    }

    fn load(
        paths: &TlsPaths,
        holder: Holder,
        name: impl FnOnce(&CertificateDer<'_>) -> Result<NodeName, IdentityError>,
    ) -> Result<(NodeName, Self), IdentityError> {
        let files = Files::read(paths)?;
        check_private(&paths.key)?;
        Self::parse(&files, paths, holder, name)
    }

    /// The credentials of a node that were issued in this process, and never written to files.
    #[cfg(feature = "issue")]
    pub(crate) fn in_memory(
        ca_pem: &str,
        issued: &crate::tls::issue::CertAndKey,
        paths: &TlsPaths,
        cluster: &ClusterName,
    ) -> Result<(NodeName, Self), IdentityError> {
        let [ca, cert, key] =
            [ca_pem, &issued.cert_pem, &issued.key_pem].map(|pem| pem.as_bytes().to_vec());
        Self::parse(&Files { ca, cert, key }, paths, Holder::Node, |certificate| {
            node_name(&paths.cert, certificate, cluster)
        })
    }

    fn parse(
        files: &Files,
        paths: &TlsPaths,
        holder: Holder,
        name: impl FnOnce(&CertificateDer<'_>) -> Result<NodeName, IdentityError>,
    ) -> Result<(NodeName, Self), IdentityError> {
        let authorities = certificates(TlsFile::Ca, &paths.ca, &files.ca)?;
        let chain = certificates(TlsFile::Cert, &paths.cert, &files.cert)?;
        let key = PrivateKeyDer::from_pem_slice(&files.key)
            .map_err(|_| IdentityError::NotPem { what: TlsFile::Key, path: paths.key.clone() })?;
        let name = name(&chain[0])?;
        check_issued(paths, holder, &authorities, &chain)?;
        let lifetime = EndEntityCert::try_from(&chain[0]).ok().as_ref().and_then(Lifetime::of);
        let secret = Secret::new(key.secret_der());
        let certified = certify(paths, holder, chain, key)?;
        let fingerprint = files.fingerprint();
        Ok((name, Self { authorities, certified, secret, fingerprint, lifetime }))
    }
}

/// The only cryptography provider of this crate. It is passed explicitly, so another provider in
/// the application has no effect here.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(default_provider())
}

struct Files {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

impl Files {
    fn read(paths: &TlsPaths) -> Result<Self, IdentityError> {
        Ok(Self {
            ca: read_file(TlsFile::Ca, &paths.ca)?,
            cert: read_file(TlsFile::Cert, &paths.cert)?,
            key: read_file(TlsFile::Key, &paths.key)?,
        })
    }

    fn fingerprint(&self) -> Fingerprint {
        let mut all = Vec::new();
        for file in [&self.ca, &self.cert, &self.key] {
            all.extend_from_slice(&Sha256::digest(file));
        }
        Fingerprint(all)
    }
}

fn read_file(what: TlsFile, path: &Path) -> Result<Vec<u8>, IdentityError> {
    use io::Read;
    let read = || {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(PEM_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    read().map_err(|source| IdentityError::Read { what, path: path.to_owned(), source })
}

/// Returns the permissions of a secret file if too many users can access it. The owner may have any
/// access. The group may read the file if it belongs to root: Kubernetes mounts secrets like this
/// for processes that do not run as root.
#[cfg(unix)]
pub fn exposed_permissions(file: &Metadata) -> Option<u32> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    /// All access for the group and for others.
    const OTHERS: u32 = 0o077;
    const GROUP_READS: u32 = 0o040;

    let permissions = file.permissions().mode() & 0o7777;
    let allowed = if file.uid() == 0 { GROUP_READS } else { 0 };
    (permissions & OTHERS & !allowed != 0).then_some(permissions)
}

/// Always `None`: the permissions can only be checked on Unix.
#[cfg(not(unix))]
pub fn exposed_permissions(_: &Metadata) -> Option<u32> {
    None
}

fn check_private(path: &Path) -> Result<(), IdentityError> {
    let failed = |source| IdentityError::Read { what: TlsFile::Key, path: path.to_owned(), source };
    let exposed = exposed_permissions(&path.metadata().map_err(failed)?);
    exposed.map_or(Ok(()), |permissions| {
        Err(IdentityError::Exposed { path: path.to_owned(), permissions })
    })
}

/// Reads all certificates of a PEM file; at least one.
fn certificates(
    what: TlsFile,
    path: &Path,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) | Err(_) => Err(IdentityError::NotPem { what, path: path.to_owned() }),
    }
}

fn node_name(
    path: &Path,
    certificate: &CertificateDer<'_>,
    expected: &ClusterName,
) -> Result<NodeName, IdentityError> {
    match subject(path, certificate, Holder::Node)? {
        Subject::Node { name, cluster } => check_cluster(path, name, cluster, expected),
        Subject::Operator { .. } | Subject::Authority { .. } => {
            Err(IdentityError::NotANode { path: path.to_owned() })
        }
    }
}

fn operator_name(
    path: &Path,
    certificate: &CertificateDer<'_>,
    expected: &ClusterName,
) -> Result<NodeName, IdentityError> {
    match subject(path, certificate, Holder::Operator)? {
        Subject::Operator { name, cluster } => check_cluster(path, name, cluster, expected),
        Subject::Node { .. } | Subject::Authority { .. } => {
            Err(IdentityError::NotAnOperator { path: path.to_owned() })
        }
    }
}

/// The cluster named in an operator's certificate.
pub(crate) fn cluster_of_operator(path: &Path) -> Result<ClusterName, IdentityError> {
    let pem = read_file(TlsFile::Cert, path)?;
    let chain = certificates(TlsFile::Cert, path, &pem)?;
    match subject(path, &chain[0], Holder::Operator)? {
        Subject::Operator { cluster, .. } => Ok(cluster),
        Subject::Node { .. } | Subject::Authority { .. } => {
            Err(IdentityError::NotAnOperator { path: path.to_owned() })
        }
    }
}

fn subject(
    path: &Path,
    certificate: &CertificateDer<'_>,
    holder: Holder,
) -> Result<Subject, IdentityError> {
    Subject::read(certificate).map_err(|problem| {
        let source = MissingHolderName::new(problem);
        IdentityError::NoHolder { path: path.to_owned(), holder, source }
    })
}

fn check_cluster(
    path: &Path,
    name: NodeName,
    found: ClusterName,
    expected: &ClusterName,
) -> Result<NodeName, IdentityError> {
    if found == *expected {
        return Ok(name);
    }
    Err(IdentityError::OtherCluster { path: path.to_owned(), found, expected: expected.clone() })
}

/// Performs the checks of the other side in advance, because this message can name the file.
fn check_issued(
    paths: &TlsPaths,
    holder: Holder,
    authorities: &[CertificateDer<'static>],
    chain: &[CertificateDer<'static>],
) -> Result<(), IdentityError> {
    let unusable = |what, path: &Path, detail| {
        let path = path.to_owned();
        IdentityError::Unusable { what, path, detail }
    };
    let anchors: Vec<TrustAnchor<'_>> = authorities
        .iter()
        .map(|ca| {
            anchor_from_trusted_cert(ca).map_err(|detail| unusable(TlsFile::Ca, &paths.ca, detail))
        })
        .collect::<Result<_, _>>()?;
    let certificate = EndEntityCert::try_from(&chain[0])
        .map_err(|detail| unusable(TlsFile::Cert, &paths.cert, detail))?;
    let algorithms = provider().signature_verification_algorithms.all;
    // A node is the server of some connections and the client of others.
    let usages = match holder {
        Holder::Node => &[KeyUsage::server_auth(), KeyUsage::client_auth()][..],
        Holder::Operator => &[KeyUsage::client_auth()],
    };
    for usage in usages.iter().copied() {
        let now = UnixTime::now();
        certificate
            .verify_for_usage(algorithms, &anchors, &chain[1..], now, usage, None, None)
            .map_err(|detail| refused(paths, holder, detail))?;
    }
    Ok(())
}

fn refused(paths: &TlsPaths, holder: Holder, detail: webpki::Error) -> IdentityError {
    let path = paths.cert.clone();
    if matches!(detail, webpki::Error::CertExpired { .. }) {
        IdentityError::Expired { path, holder }
    } else if matches!(detail, webpki::Error::CertNotValidYet { .. }) {
        IdentityError::NotYetValid { path, holder }
    } else if matches!(
        detail,
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey
    ) {
        IdentityError::OtherAuthority { cert: path, ca: paths.ca.clone() }
    } else {
        IdentityError::Unusable { what: TlsFile::Cert, path, detail }
    }
}

fn certify(
    paths: &TlsPaths,
    holder: Holder,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, IdentityError> {
    match CertifiedKey::from_der(chain, key, &provider()) {
        Ok(certified) => Ok(Arc::new(certified)),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(IdentityError::KeyMismatch { cert: paths.cert.clone(), key: paths.key.clone() })
        }
        Err(_) => Err(IdentityError::UnusableKey { path: paths.key.clone(), holder }),
    }
}
