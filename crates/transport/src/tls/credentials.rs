//! Reads the certificate, key and authorities from PEM files and checks them against each other
//! before use. This detects exposed, truncated, expired and mismatched files.

use std::fs::{File, Metadata};
use std::io::{self, Read as _};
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
use crate::tls::identity::{Holder, IdentityError, PEM_BYTES_MAX, TlsFile, TlsPaths};
#[cfg(feature = "issue")]
use crate::tls::issue::CertAndKey;
use crate::tls::secret::Secret;
use crate::tls::subject::Subject;

/// Proves the identity of a node or operator, and verifies others.
pub(crate) struct Credentials {
    pub(crate) name: NodeName,
    pub(crate) cluster: ClusterName,
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) certified: Arc<CertifiedKey>,
    /// Derives keys that must be the same after a restart.
    pub(crate) secret: Secret,
    pub(crate) fingerprint: Fingerprint,
    /// `None` only if the certificate has no readable validity.
    pub(crate) lifetime: Option<Lifetime>,
}

/// Digests of the three files, to detect changes.
pub(crate) type Fingerprint = [[u8; 32]; 3];

impl Credentials {
    /// Loads the credentials of a node or operator of this cluster.
    pub(crate) fn load(
        paths: &TlsPaths,
        holder: Holder,
        cluster: &ClusterName,
    ) -> Result<Self, IdentityError> {
        let files = PemFiles::read(paths)?;
        check_private(&paths.key)?;
        Self::parse(&files, paths, holder, cluster)
    }

    /// Credentials that this process has issued. `trusted` has the authorities, as PEM.
    #[cfg(feature = "issue")]
    pub(super) fn issued(
        trusted: &str,
        issued: CertAndKey,
        holder: Holder,
        cluster: &ClusterName,
    ) -> Result<Self, Box<IdentityError>> {
        let files = PemFiles {
            ca: trusted.into(),
            cert: issued.cert_pem.into(),
            key: issued.key_pem.into(),
        };
        Self::parse(&files, &TlsPaths::in_memory(), holder, cluster).map_err(Box::new)
    }

    /// Checks the content of the files. `paths` serves only for messages.
    pub(crate) fn parse(
        files: &PemFiles,
        paths: &TlsPaths,
        holder: Holder,
        expected: &ClusterName,
    ) -> Result<Self, IdentityError> {
        let authorities = certificates(TlsFile::Ca, &paths.ca, &files.ca)?;
        let chain = certificates(TlsFile::Cert, &paths.cert, &files.cert)?;
        let key = PrivateKeyDer::from_pem_slice(&files.key)
            .map_err(|_| IdentityError::NotPem { what: TlsFile::Key, path: paths.key.clone() })?;
        let (name, cluster) = names(&paths.cert, &chain[0], holder)?;
        if cluster != *expected {
            let (path, expected) = (paths.cert.clone(), expected.clone());
            return Err(IdentityError::OtherCluster { path, found: cluster, expected });
        }
        check_issued(paths, holder, &authorities, &chain)?;
        let lifetime = EndEntityCert::try_from(&chain[0]).ok().as_ref().and_then(Lifetime::of);
        let secret = Secret::new(key.secret_der());
        let certified = certify(paths, holder, chain, key)?;
        let fingerprint = files.fingerprint();
        Ok(Self { name, cluster, authorities, certified, secret, fingerprint, lifetime })
    }
}

/// The only cryptography provider of this crate. It is passed explicitly, so another provider in
/// the application has no effect here.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(default_provider())
}

/// The content of the files in [`TlsPaths`].
pub(crate) struct PemFiles {
    pub(crate) ca: Vec<u8>,
    pub(crate) cert: Vec<u8>,
    pub(crate) key: Vec<u8>,
}

impl PemFiles {
    pub(crate) fn read(paths: &TlsPaths) -> Result<Self, IdentityError> {
        Ok(Self {
            ca: read_file(TlsFile::Ca, &paths.ca)?,
            cert: read_file(TlsFile::Cert, &paths.cert)?,
            key: read_file(TlsFile::Key, &paths.key)?,
        })
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        [&self.ca, &self.cert, &self.key].map(|file| Sha256::digest(file).into())
    }
}

/// Reads at most [`PEM_BYTES_MAX`] bytes of a file.
pub(crate) fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(PEM_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_file(what: TlsFile, path: &Path) -> Result<Vec<u8>, IdentityError> {
    read_pem(path).map_err(|source| IdentityError::Read { what, path: path.to_owned(), source })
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

/// The cluster named in an operator's certificate.
pub(crate) fn cluster_of_operator(path: &Path) -> Result<ClusterName, IdentityError> {
    let chain = certificates(TlsFile::Cert, path, &read_file(TlsFile::Cert, path)?)?;
    Ok(names(path, &chain[0], Holder::Operator)?.1)
}

/// Name and cluster in a certificate, which must belong to this kind of holder.
fn names(
    path: &Path,
    certificate: &CertificateDer<'_>,
    holder: Holder,
) -> Result<(NodeName, ClusterName), IdentityError> {
    let path = path.to_owned();
    match Subject::read(certificate) {
        Ok(subject) => subject.names_of(holder).ok_or(match holder {
            Holder::Node => IdentityError::NotANode { path },
            Holder::Operator => IdentityError::NotAnOperator { path },
        }),
        Err(source) => Err(IdentityError::NoHolder { path, holder, source }),
    }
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
