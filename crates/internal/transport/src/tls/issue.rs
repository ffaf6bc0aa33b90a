//! Issues certificates: for the authority of a cluster, its nodes and its operators.
//!
//! The certificate of an authority contains the name `CLUSTER.replica.internal`. So its two files
//! are sufficient to issue all other certificates.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PublicKeyData as _, RevokedCertParams, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use thiserror::Error;
use webpki::EndEntityCert;

use crate::limits::REVOCATION_LIST_BYTES_MAX;
use crate::name::{ClusterName, NodeName};
use crate::system;
use crate::tls::credentials::read_pem;
use crate::tls::identity::{Holder, IdentityError};
use crate::tls::revocation::files::{lists_in, pem};
use crate::tls::revocation::{ListNumber, RevocationError, RevocationList, Serial};
use crate::tls::subject::{self, Subject};

/// Certificates are valid from a little before their issue, for machines whose clock is behind.
const CLOCK_SKEW: Duration = Duration::from_secs(60 * 60);

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The last second of the year 9999 in Unix time, which means "never" (RFC 5280 section 4.1.2.5).
/// It is the date of the next revocation list: a list is valid until a newer one exists.
pub(super) const NEVER: Duration = Duration::from_secs(253_402_300_799);

/// An Ed25519 key in PKCS #8 is these bytes, followed by its seed (RFC 8410 section 10.3).
const ED25519_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// Why a certificate could not be issued.
#[derive(Debug, Error)]
pub enum IssueError {
    /// The certificate library reported an error.
    #[error("cannot write the certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The new certificate is not accepted, for example because this machine's clock is wrong.
    #[error(transparent)]
    Identity(#[from] Box<IdentityError>),
    /// A file of the authority cannot be read.
    #[error("cannot read {path}: {source}; correct the path, or for a new cluster run `cert ca`")]
    Read {
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The certificate of the authority was not written by `replica-node cert ca`.
    #[error(
        "{path} is not a cluster's CA certificate; correct the path, or for a new cluster run \
         `cert ca`"
    )]
    NotAnAuthority {
        /// The file.
        path: PathBuf,
    },
    /// The revocation list would exceed the size limit of the nodes.
    #[error(
        "the revocation list is full ({REVOCATION_LIST_BYTES_MAX} bytes); create a new authority \
         with `cert ca` and reissue the certificates that are still needed"
    )]
    ListFull,
}

/// A certificate that an authority has issued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    /// Its serial number.
    pub serial: Serial,
    /// Whether it is for a node or an operator.
    pub holder: Holder,
    /// The name of the holder.
    pub name: NodeName,
}

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Start.
    pub from: SystemTime,
    /// End.
    pub until: SystemTime,
}

impl Validity {
    /// Valid for this number of days, starting an hour ago.
    pub fn days(days: u16) -> Self {
        let now = SystemTime::now();
        Self { from: now - CLOCK_SKEW, until: now + DAY * u32::from(days) }
    }
}

/// A certificate and its private key, both PEM. `Debug` hides the key.
#[derive(derive_more::Debug)]
#[debug("CertAndKey {{ .. }}")]
pub struct CertAndKey {
    /// The certificate.
    pub cert_pem: String,
    /// The private key; secret.
    pub key_pem: String,
}

/// The authority of one cluster. Its certificates define which nodes and operators belong to the
/// cluster.
#[derive(derive_more::Debug)]
#[debug("Ca {{ cluster: {cluster}, .. }}")]
pub struct Ca {
    cluster: ClusterName,
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate. The file may also have those of other authorities.
    certificate: CertificateDer<'static>,
    files: CertAndKey,
}

impl Ca {
    /// Creates an authority with a new key.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error, for example for an empty
    /// validity.
    pub fn create(cluster: &ClusterName, validity: Validity) -> Result<Self, IssueError> {
        Self::with_key(cluster, KeyPair::generate()?, validity)
    }

    /// Creates the authority whose key follows from `seed`.
    pub(super) fn from_seed(
        cluster: &ClusterName,
        seed: &[u8; 32],
        validity: Validity,
    ) -> Result<Self, IssueError> {
        let der = [&ED25519_PREFIX[..], seed].concat();
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &rcgen::PKCS_ED25519)?;
        Self::with_key(cluster, key, validity)
    }

    fn with_key(
        cluster: &ClusterName,
        key: KeyPair,
        validity: Validity,
    ) -> Result<Self, IssueError> {
        let params = authority_params(cluster, validity)?;
        let signed = params.self_signed(&key)?;
        let files = CertAndKey { cert_pem: signed.pem(), key_pem: key.serialize_pem() };
        let certificate = signed.der().clone();
        Ok(Self { cluster: cluster.clone(), issuer: Issuer::new(params, key), certificate, files })
    }

    /// Loads an authority that [`create`](Self::create) made. If `cert` has several, it is
    /// the one that belongs to `key`.
    ///
    /// # Errors
    /// A file cannot be read, is not PEM, or does not belong to an authority.
    pub fn load(cert: &Path, key: &Path) -> Result<Self, IssueError> {
        let read = |path: &Path| {
            read_pem(path).map_err(|source| IssueError::Read { path: path.to_owned(), source })
        };
        let files = CertAndKey { cert_pem: read(cert)?, key_pem: read(key)? };
        let certificates = CertificateDer::pem_slice_iter(files.cert_pem.as_bytes()).flatten();
        let authorities = certificates.filter_map(|it| match Subject::read(&it) {
            Ok(Subject::Authority { cluster }) => Some((it, cluster)),
            Ok(Subject::Holder { .. }) | Err(_) => None,
        });
        let authorities: Vec<_> = authorities.collect();
        if authorities.is_empty() {
            return Err(IssueError::NotAnAuthority { path: cert.to_owned() });
        }
        let mismatch = IdentityError::KeyMismatch { cert: cert.to_owned(), key: key.to_owned() };
        let key = KeyPair::from_pem(&files.key_pem)?;
        let has_key = |certificate: &CertificateDer<'_>| {
            EndEntityCert::try_from(certificate)
                .is_ok_and(|it| *it.subject_public_key_info() == key.subject_public_key_info())
        };
        let own = authorities.into_iter().find(|(certificate, _)| has_key(certificate));
        let (certificate, cluster) = own.ok_or_else(|| Box::new(mismatch))?;
        // Issued certificates contain only the distinguished name of the authority, which depends
        // only on the cluster. The validity here is not used.
        let params = authority_params(&cluster, Validity::days(1))?;
        Ok(Self { cluster, issuer: Issuer::new(params, key), certificate, files })
    }

    /// The cluster that this authority is for.
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// The certificate and key of the authority.
    pub fn files(&self) -> &CertAndKey {
        &self.files
    }

    /// Issues the certificate of a node.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error.
    pub fn node(&self, name: &NodeName, validity: Validity) -> Result<CertAndKey, IssueError> {
        let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let dns_name = subject::node_dns_name(name, &self.cluster);
        self.issue(&[&dns_name], &usages, validity)
    }

    /// Issues the certificate of an operator. Nodes do not accept it as a node certificate.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error.
    pub fn operator(&self, name: &NodeName, validity: Validity) -> Result<CertAndKey, IssueError> {
        let usages = [ExtendedKeyUsagePurpose::ClientAuth];
        let dns_name = subject::operator_dns_name(name, &self.cluster);
        self.issue(&[&dns_name], &usages, validity)
    }

    /// Parses a certificate of this cluster; `None` for any other file.
    pub fn recognize(&self, cert_pem: &str) -> Option<Issued> {
        let certificate = CertificateDer::from_pem_slice(cert_pem.as_bytes()).ok()?;
        let Ok(Subject::Holder { holder, name, cluster }) = Subject::read(&certificate) else {
            return None;
        };
        let serial = Serial::of(&certificate)?;
        (cluster == self.cluster).then_some(Issued { serial, holder, name })
    }

    /// Parses the newest list of this authority in a file.
    ///
    /// # Errors
    /// It is not a revocation list, or another authority has signed it.
    pub fn revocation_list(&self, pem: &str) -> Result<RevocationList, RevocationError> {
        self.split_lists(pem)?.0.ok_or(RevocationError::OtherAuthority)
    }

    /// Splits a file into the newest list of this authority, and the lists of the other authorities
    /// in its certificate file, as PEM.
    ///
    /// # Errors
    /// The file has other content, or a list of an unknown authority.
    pub fn split_lists(
        &self,
        text: &str,
    ) -> Result<(Option<RevocationList>, String), RevocationError> {
        let trusted = CertificateDer::pem_slice_iter(self.files.cert_pem.as_bytes());
        let trusted: Vec<_> = trusted.flatten().collect();
        let mut own = Vec::new();
        let mut others = String::new();
        for der in lists_in(text.as_bytes())? {
            match RevocationList::read(&der, std::slice::from_ref(&self.certificate)) {
                Ok(list) => own.push(list),
                Err(_) => others += &RevocationList::read(&der, &trusted).map(|_| pem(&der))?,
            }
        }
        Ok((own.into_iter().max_by_key(RevocationList::number), others))
    }

    /// Signs a new revocation list and returns it as PEM. It contains this certificate and all
    /// entries of `earlier`, which must be the newest list.
    ///
    /// # Errors
    /// The list is full, or the library reports an error.
    pub fn revoke(
        &self,
        earlier: Option<&RevocationList>,
        serial: &Serial,
    ) -> Result<String, IssueError> {
        let now = SystemTime::now();
        let entry = |serial: &Serial, since: SystemTime| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial.bytes()),
            revocation_time: since.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let earlier_entries = earlier.into_iter().flat_map(RevocationList::entries);
        let earlier_entries = earlier_entries.filter(|(known, _)| *known != serial);
        let mut revoked_certs: Vec<RevokedCertParams> = earlier_entries
            .map(|(serial, since)| entry(serial, SystemTime::UNIX_EPOCH + since))
            .collect();
        revoked_certs.push(entry(serial, now));
        let number = earlier.map_or_else(ListNumber::default, RevocationList::number).next();
        let list = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (SystemTime::UNIX_EPOCH + NEVER).into(),
            crl_number: SerialNumber::from_slice(number.bytes()),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer)?;
        if list.der().len() > REVOCATION_LIST_BYTES_MAX {
            return Err(IssueError::ListFull);
        }
        Ok(list.pem()?)
    }

    /// Issues a certificate with arbitrary names, which real authorities never do.
    ///
    /// # Errors
    /// [`IssueError::Certificate`] if the library reports an error.
    #[cfg(feature = "hostile-testing")]
    pub fn forge(&self, dns_names: &[&str], validity: Validity) -> Result<CertAndKey, IssueError> {
        let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(dns_names, &usages, validity)
    }

    fn issue(
        &self,
        dns_names: &[&str],
        usages: &[ExtendedKeyUsagePurpose],
        validity: Validity,
    ) -> Result<CertAndKey, IssueError> {
        // With a secret this is Ed25519. Its signatures have one length, so simulated runs repeat.
        let key = match self.issuer.key().algorithm() {
            same if same == &rcgen::PKCS_ED25519 => KeyPair::generate_for(same)?,
            _ => KeyPair::generate()?,
        };
        let mut params = params(dns_names, validity)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        params.use_authority_key_identifier_extension = true;
        let cert_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(CertAndKey { cert_pem, key_pem: key.serialize_pem() })
    }
}

/// The fields that all certificates have.
fn params(dns_names: &[&str], validity: Validity) -> Result<CertificateParams, IssueError> {
    let names: Vec<String> = dns_names.iter().copied().map(str::to_owned).collect();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, *dns_names.first().unwrap_or(&""));
    params.not_before = validity.from.into();
    params.not_after = validity.until.into();
    Ok(params)
}

fn authority_params(
    cluster: &ClusterName,
    validity: Validity,
) -> Result<CertificateParams, IssueError> {
    let mut params = params(&[&subject::authority_dns_name(cluster)], validity)?;
    // The authority issues certificates for nodes and operators, but not for further authorities.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Read access to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAccess {
    /// Everyone (0644): certificates, configurations.
    Public,
    /// Only the owner (0600): keys.
    Secret,
}

/// Creates a new file. Never overwrites an existing one.
///
/// # Errors
/// `AlreadyExists` if the file exists, or another system error.
pub fn write_new(path: &Path, bytes: &[u8], readers: FileAccess) -> io::Result<()> {
    let permissions = match readers {
        FileAccess::Public => 0o644,
        FileAccess::Secret => 0o600,
    };
    let mut file = system::create_new(permissions).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Replaces a file atomically: after a crash, either the old or the new content is there.
///
/// # Errors
/// The folder cannot be written.
pub fn replace_file(path: &Path, bytes: &[u8], readers: FileAccess) -> io::Result<()> {
    let new = path.with_extension("new");
    // Remove the file of an interrupted attempt.
    let _ = std::fs::remove_file(&new);
    write_new(&new, bytes, readers)?;
    std::fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn key_files_are_private_and_never_overwritten() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        write_new(&path, b"first", FileAccess::Secret).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let again = write_new(&path, b"second", FileAccess::Secret).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
    }

    #[test]
    fn a_loaded_authority_issues_valid_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let cluster: ClusterName = "c1".parse().unwrap();
        let ca = Ca::create(&cluster, Validity::days(10)).unwrap();
        let (cert, key) = (dir.path().join("ca.pem"), dir.path().join("ca.key"));
        write_new(&cert, ca.files().cert_pem.as_bytes(), FileAccess::Public).unwrap();
        write_new(&key, ca.files().key_pem.as_bytes(), FileAccess::Secret).unwrap();
        let loaded = Ca::load(&cert, &key).unwrap();
        assert_eq!(loaded.cluster(), &cluster);
        let node = loaded.node(&"n1".parse().unwrap(), Validity::days(5)).unwrap();
        let paths = crate::TlsPaths {
            ca: cert.clone(),
            cert: dir.path().join("n1.pem"),
            key: dir.path().join("n1.key"),
        };
        write_new(&paths.cert, node.cert_pem.as_bytes(), FileAccess::Public).unwrap();
        write_new(&paths.key, node.key_pem.as_bytes(), FileAccess::Secret).unwrap();
        let identity = crate::Identity::load(&paths, &cluster).unwrap();
        assert_eq!(identity.name().as_str(), "n1");
        assert!(matches!(Ca::load(&paths.cert, &key), Err(IssueError::NotAnAuthority { .. })));
    }
}
