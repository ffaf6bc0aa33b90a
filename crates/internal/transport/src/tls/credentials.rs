//! Reads the certificate, key and authorities from PEM files and checks them against each other
//! before use. This detects exposed, truncated, expired and mismatched files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
#[cfg(feature = "aws-lc-rs")]
use rustls::crypto::aws_lc_rs as library;
#[cfg(not(feature = "aws-lc-rs"))]
use rustls::crypto::ring as library;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor, UnixTime};
use sha2::{Digest as _, Sha256};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::name::{ClusterName, NodeName};
use crate::system::exposed_permissions;
use crate::tls::expiry::Lifetime;
use crate::tls::identity::{Holder, IdentityError, PEM_BYTES_MAX, TlsFile, TlsPaths};
use crate::tls::issue::CertAndKey;
use crate::tls::secret::Secret;
use crate::tls::subject::Subject;

/// Proves the identity of a node or operator, and verifies others.
#[derive(derive_more::Debug)]
#[debug("Credentials {{ name: {name}, cluster: {cluster}, .. }}")]
pub(crate) struct Credentials {
    pub(crate) name: NodeName,
    pub(crate) cluster: ClusterName,
    /// The content of `tls.ca`. Every accepted certificate leads to one of them.
    pub(crate) roots: Vec<CertificateDer<'static>>,
    /// The roots, and the intermediates of the own certificate. They may sign revocation lists.
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) certified: Arc<CertifiedKey>,
    /// Derives keys that must be the same after a restart.
    pub(crate) secret: Secret,
    pub(crate) fingerprint: Fingerprint,
    /// Of the certificate, or of an intermediate that expires earlier. `None` only if the
    /// certificate has no readable validity.
    pub(crate) lifetime: Option<Lifetime>,
    /// Of the root that it leads to. TLS ignores it.
    pub(crate) root_lifetime: Option<Lifetime>,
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
        let roots = certificates(TlsFile::Ca, &paths.ca, &files.ca)?;
        let chain = certificates(TlsFile::Cert, &paths.cert, &files.cert)?;
        let key = PrivateKeyDer::from_pem_slice(&files.key)
            .map_err(|_| IdentityError::NotPem { what: TlsFile::Key, path: paths.key.clone() })?;
        let (name, cluster) = names(&paths.cert, &chain[0], holder)?;
        if cluster != *expected {
            let (path, expected) = (paths.cert.clone(), expected.clone());
            return Err(IdentityError::OtherCluster { path, found: cluster, expected });
        }
        let Issuers { intermediates, root_lifetime } = check_issued(paths, holder, &roots, &chain)?;
        let lifetimes = [&chain[0]].into_iter().chain(&intermediates).filter_map(Lifetime::of);
        let lifetime = lifetimes.min_by_key(Lifetime::until);
        Ok(Self {
            name,
            cluster,
            authorities: [roots.clone(), intermediates].concat(),
            roots,
            secret: Secret::new(key.secret_der()),
            certified: certify(paths, holder, chain, key)?,
            fingerprint: files.fingerprint(),
            lifetime,
            root_lifetime,
        })
    }
}

/// The only cryptography provider of this crate. It is passed explicitly, so another provider in
/// the application has no effect here.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(default_provider())
}

#[allow(
    deprecated,
    reason = "ring lacks a post-quantum key exchange, but the program has chosen it"
)]
fn default_provider() -> CryptoProvider {
    library::default_provider()
}

/// Lets other TLS clients of a program use the provider of this crate. Without a default, they
/// panic in a build with both providers. An earlier default stays.
pub fn install_default_provider() {
    let _ = default_provider().install_default();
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
pub(crate) fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(PEM_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a PEM file without its byte order marks.
pub(crate) fn read_pem(path: &Path) -> io::Result<String> {
    read_bytes(path).map(|bytes| pem_text(&bytes))
}

/// A byte order mark would hide the section after it. Concatenated files have several.
pub(crate) fn pem_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace('\u{feff}', "")
}

fn read_file(what: TlsFile, path: &Path) -> Result<Vec<u8>, IdentityError> {
    let failed = |source| IdentityError::Read { what, path: path.to_owned(), source };
    read_pem(path).map(String::into_bytes).map_err(failed)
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

/// The authorities between a certificate and its root.
struct Issuers {
    intermediates: Vec<CertificateDer<'static>>,
    root_lifetime: Option<Lifetime>,
}

/// Performs the checks of the other side in advance, because this message can name the file.
fn check_issued(
    paths: &TlsPaths,
    holder: Holder,
    roots: &[CertificateDer<'static>],
    chain: &[CertificateDer<'static>],
) -> Result<Issuers, IdentityError> {
    let unusable = |what, path: &Path, detail| {
        let path = path.to_owned();
        IdentityError::Unusable { what, path, detail }
    };
    let anchors: Vec<TrustAnchor<'_>> = roots
        .iter()
        .map(|ca| {
            anchor_from_trusted_cert(ca).map_err(|detail| unusable(TlsFile::Ca, &paths.ca, detail))
        })
        .collect::<Result<_, _>>()?;
    let certificate = EndEntityCert::try_from(&chain[0])
        .map_err(|detail| unusable(TlsFile::Cert, &paths.cert, detail))?;
    let algorithms = provider().signature_verification_algorithms.all;
    let verify = |usage| {
        let now = UnixTime::now();
        certificate
            .verify_for_usage(algorithms, &anchors, &chain[1..], now, usage, None, None)
            .map_err(|detail| refused(paths, holder, &chain[0], detail))
    };
    // A node is the server of some connections and the client of others.
    if holder == Holder::Node {
        verify(KeyUsage::server_auth())?;
    }
    let path = verify(KeyUsage::client_auth())?;
    // A root that was renewed with the same key may be there twice.
    let used = roots.iter().zip(&anchors).filter(|(_, anchor)| *anchor == path.anchor());
    Ok(Issuers {
        intermediates: path.intermediate_certificates().map(|it| it.der().into_owned()).collect(),
        root_lifetime: used.filter_map(|(root, _)| Lifetime::of(root)).max_by_key(Lifetime::until),
    })
}

fn refused(
    paths: &TlsPaths,
    holder: Holder,
    certificate: &CertificateDer<'_>,
    detail: webpki::Error,
) -> IdentityError {
    let path = paths.cert.clone();
    // Otherwise an intermediate has expired.
    let is_over = || Lifetime::of(certificate).is_none_or(|own| own.is_over(SystemTime::now()));
    if matches!(detail, webpki::Error::CertExpired { .. }) && is_over() {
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
