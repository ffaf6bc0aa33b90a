//! Revoked certificates: lists signed by an authority of the cluster (X.509 CRLs, RFC 5280).
//!
//! For each authority, the list with the highest number is active. Its date does not matter, so
//! an old list never locks nodes out. Linked nodes exchange the newest lists. [`files`] stores them
//! on disk.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use quinn::{Connection, ReadExactError, ReadToEndError, WriteError};
use rustls_pki_types::CertificateDer;
use thiserror::Error;
use tokio::sync::watch;
use webpki::{BorrowedCertRevocationList, EndEntityCert};
use x509_cert::crl::TbsCertList;
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::{Decode as _, Encode as _, Tag, Tagged as _};
use x509_cert::ext::pkix::CrlNumber;

use crate::counters::Refusal;
use crate::event::FrameViolation;
use crate::limits::{REVOCATION_LIST_BYTES_MAX, SERIAL_BYTES_MAX};
use crate::link::lane::ReadEnd;
use crate::tls;
use crate::tls::credentials::provider;

pub(crate) mod files;
mod number;

pub use number::ListNumber;

/// First byte of a stream with a revocation list. The lanes use smaller values.
const LIST_TAG: u8 = 4;

/// Message for the log, and for the holder of a revoked certificate.
const REVOKED: &str = "its certificate was revoked";

/// The serial number of a certificate, unique for its authority. `Display` and `FromStr` use
/// hexadecimal, like `openssl x509 -serial`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(Vec<u8>);

impl Serial {
    fn new(bytes: &[u8]) -> Self {
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        Self(bytes[zeros..].to_vec())
    }

    /// The serial number of a certificate; `None` if it cannot be parsed.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = EndEntityCert::try_from(certificate).ok()?;
        Some(Self::new(certificate.serial()))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The string is not a valid serial number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a serial number is 1 to {SERIAL_BYTES_MAX} bytes in hexadecimal")]
pub struct SerialError;

impl FromStr for Serial {
    type Err = SerialError;

    fn from_str(text: &str) -> Result<Self, SerialError> {
        let digits = text.bytes().filter(|byte| *byte != b':');
        let digits = digits.map(|byte| char::from(byte).to_digit(16).ok_or(SerialError));
        let digits = digits.collect::<Result<Vec<u32>, _>>()?;
        let bytes = digits.rchunks(2).rev().map(|pair| pair.iter().fold(0, |sum, d| sum << 4 | d));
        let bytes: Vec<u8> = bytes.filter_map(|byte| u8::try_from(byte).ok()).collect();
        if bytes.is_empty() || bytes.len() > SERIAL_BYTES_MAX {
            return Err(SerialError);
        }
        Ok(Self::new(&bytes))
    }
}

/// Why a revocation list was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RevocationError {
    /// The list is malformed or too long.
    #[error(
        "it is not a list of revoked certificates (X.509 CRL) of at most \
         {REVOCATION_LIST_BYTES_MAX} bytes; use the file that `cert revoke` wrote"
    )]
    Malformed,
    /// The list is genuine, but of a kind that nodes cannot apply.
    #[error(
        "it must be a complete list of X.509 version 2 with a number and a next update, and without \
         unknown critical extensions; for `openssl ca`, set `crlnumber`"
    )]
    Unsupported,
    /// The list is not signed by a trusted authority.
    #[error(
        "it is not signed by an authority in `tls.ca` or `tls.cert`; use this cluster's revocation \
         list, or add its signer to `tls.ca`"
    )]
    OtherAuthority,
    /// A newer list is active, but lacks an entry of this one.
    #[error(
        "list {number} revokes a certificate that the active list {newest} does not; copy the \
         newest list from a node's `node.data_dir` or `persistence.dir` to the folder with the CA \
         key, and revoke the certificate again"
    )]
    Outdated {
        /// The number of the refused list.
        number: ListNumber,
        /// The number of the active list.
        newest: ListNumber,
    },
}

/// A revocation list signed by an authority of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevocationList {
    der: Bytes,
    number: ListNumber,
    /// The public key of the signer. Lists of one key replace each other.
    signer: Vec<u8>,
    /// The name of the authority that issued the revoked certificates.
    issuer: Vec<u8>,
    /// The revoked certificates, each with its revocation time in Unix time.
    revoked: BTreeMap<Serial, Duration>,
}

impl RevocationList {
    /// Parses a list and verifies that one of these authorities has signed it. The signature is
    /// checked before the content is parsed.
    pub(crate) fn read(
        der: &[u8],
        authorities: &[CertificateDer<'_>],
    ) -> Result<Self, RevocationError> {
        if der.len() > REVOCATION_LIST_BYTES_MAX {
            return Err(RevocationError::Malformed);
        }
        let signed = Signed::read(der).ok_or(RevocationError::Malformed)?;
        let signer = authorities.iter().find_map(|authority| signer(&signed, authority));
        let signer = signer.ok_or(RevocationError::OtherAuthority)?;
        let unsupported = |_| RevocationError::Unsupported;
        let list = BorrowedCertRevocationList::from_der(der).map_err(unsupported)?;
        let revoked = list.into_iter().map(|entry| {
            entry.map(|entry| {
                let since = Duration::from_secs(entry.revocation_date.as_secs());
                (Serial::new(entry.serial_number), since)
            })
        });
        let revoked = revoked.collect::<Result<_, _>>().map_err(unsupported)?;
        let number = signed.number().ok_or(RevocationError::Unsupported)?;
        let issuer = webpki::CertRevocationList::from(list).issuer().to_vec();
        Ok(Self { der: Bytes::copy_from_slice(der), number, signer, issuer, revoked })
    }

    /// The number of the list. For each authority, the list with the highest number is active.
    #[must_use]
    pub fn number(&self) -> ListNumber {
        self.number
    }

    /// The number of revoked certificates.
    #[must_use]
    pub fn certificates(&self) -> usize {
        self.revoked.len()
    }

    /// True if the list revokes the certificate with this serial number.
    #[must_use]
    pub fn revokes(&self, serial: &Serial) -> bool {
        self.revoked.contains_key(serial)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&Serial, Duration)> {
        self.revoked.iter().map(|(serial, since)| (serial, *since))
    }

    /// True if this list replaces the other one of the same authority. Two different lists with the
    /// same number are a mistake; all nodes then choose the same one.
    fn replaces(&self, other: &Self) -> bool {
        (self.number, &self.der) > (other.number, &other.der)
    }
}

/// The outer structure of a certificate or a revocation list (RFC 5280 sections 4.1 and 5.1).
struct Signed<'a> {
    /// The signed bytes.
    content: Vec<u8>,
    /// The `AlgorithmIdentifier` without its header.
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    fn read(der: &'a [u8]) -> Option<Self> {
        let parts = Vec::<AnyRef<'a>>::from_der(der).ok()?;
        let [content, algorithm, signature] = parts[..] else { return None };
        // The signature does not cover this tag.
        algorithm.tag().assert_eq(Tag::Sequence).ok()?;
        Some(Self {
            content: content.to_der().ok()?,
            algorithm: algorithm.value(),
            signature: signature.decode_as::<BitStringRef<'a>>().ok()?.as_bytes()?,
        })
    }

    fn number(&self) -> Option<ListNumber> {
        let list: TbsCertList = TbsCertList::from_der(&self.content).ok()?;
        let extension = list.crl_extensions?.into_iter().find(|it| it.extn_id == CrlNumber::OID)?;
        let CrlNumber(number) = CrlNumber::from_der(extension.extn_value.as_bytes()).ok()?;
        ListNumber::new(number.as_bytes())
    }
}

/// Returns the public key of the authority if it has made the signature.
fn signer(signed: &Signed<'_>, authority: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let authority = EndEntityCert::try_from(authority).ok()?;
    let algorithms = provider().signature_verification_algorithms.all;
    let mut fitting =
        algorithms.iter().filter(|known| known.signature_alg_id().as_ref() == signed.algorithm);
    fitting
        .any(|known| authority.verify_signature(*known, &signed.content, signed.signature).is_ok())
        .then(|| authority.subject_public_key_info().as_ref().to_vec())
}

/// The newest list of each authority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NewestLists(Vec<Arc<RevocationList>>);

impl NewestLists {
    /// True if a certificate or one of its intermediates is revoked. Its holder need not send an
    /// intermediate that is among the trusted `authorities`, so the signature decides there.
    fn revokes(&self, chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> bool {
        let has_issued = |authority: &CertificateDer<'_>| {
            let mut signed = chain.iter().filter_map(|it| Signed::read(it));
            signed.any(|it| signer(&it, authority).is_some())
        };
        let is_root = |authority: &CertificateDer<'_>| {
            EndEntityCert::try_from(authority).is_ok_and(|it| it.issuer() == it.subject())
        };
        chain.iter().any(|it| self.lists(it))
            || authorities.iter().any(|it| self.lists(it) && !is_root(it) && has_issued(it))
    }

    /// True if a list of its issuer has this certificate.
    fn lists(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return false };
        let serial = Serial::new(parsed.serial());
        self.0.iter().any(|list| list.issuer == parsed.issuer() && list.revokes(&serial))
    }
}

/// The active revocation lists on this node.
#[derive(Debug)]
pub(crate) struct Revocations {
    /// Only lists of these authorities are accepted.
    authorities: RwLock<Vec<CertificateDer<'static>>>,
    newest: watch::Sender<NewestLists>,
    /// True if the lists are only checked.
    is_trial: bool,
}

impl Revocations {
    pub(crate) fn new(authorities: Vec<CertificateDer<'static>>) -> Self {
        let newest = watch::Sender::default();
        Self { authorities: RwLock::new(authorities), newest, is_trial: false }
    }

    /// For checking files: it logs nothing.
    pub(crate) fn trial(authorities: Vec<CertificateDer<'static>>) -> Self {
        Self { is_trial: true, ..Self::new(authorities) }
    }

    /// Replaces the trusted authorities. Lists that are already active stay.
    pub(crate) fn trust(&self, authorities: Vec<CertificateDer<'static>>) {
        *self.authorities.write() = authorities;
    }

    /// The last 64 bits of the highest list number, and the number of revoked certificates; 0 without a list.
    pub(crate) fn summary(&self) -> (u64, usize) {
        let NewestLists(lists) = &*self.newest.borrow();
        let number = lists.iter().map(|list| list.number()).max();
        (number.map_or(0, ListNumber::low), lists.iter().map(|list| list.certificates()).sum())
    }

    /// Applies a list if it is newer than the current one.
    fn learn(&self, der: &[u8]) -> Result<(), RevocationError> {
        if self.newest.borrow().0.iter().any(|list| list.der == der) {
            return Ok(());
        }
        let list = Arc::new(RevocationList::read(der, &self.authorities.read())?);
        let mut outcome = Ok(());
        self.newest.send_if_modified(|NewestLists(lists)| {
            let known = lists.iter_mut().find(|known| known.signer == list.signer);
            match known {
                Some(known) if list.replaces(known) => *known = list.clone(),
                Some(known) => {
                    if !list.revoked.keys().all(|serial| known.revokes(serial)) {
                        let (number, newest) = (list.number, known.number);
                        outcome = Err(RevocationError::Outdated { number, newest });
                    }
                    return false;
                }
                None => lists.push(list.clone()),
            }
            let (number, certificates) = (list.number, list.certificates());
            if !self.is_trial {
                tracing::info!(
                    "revocation list {number} is active; revoked certificates: {certificates}"
                );
            }
            true
        });
        outcome
    }

    /// True if a certificate or one of its intermediates is revoked.
    pub(crate) fn revokes(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.newest.borrow().revokes(chain, &self.authorities.read())
    }

    /// Returns an error if the certificate at the other end of a connection is revoked.
    pub(crate) fn check(&self, connection: &Connection) -> Result<(), Refusal> {
        if self.revokes(&tls::chain_of(connection)) { Err(Refusal::Revoked) } else { Ok(()) }
    }

    /// Completes once the certificate at the other end of a connection is revoked. Returns the
    /// reason for closing the connection.
    pub(crate) async fn revoked(&self, connection: &Connection) -> &'static str {
        let chain = tls::chain_of(connection);
        let is_revoked = |newest: &NewestLists| newest.revokes(&chain, &self.authorities.read());
        // The channel cannot be closed, because `self` holds its sender.
        let _ = self.newest.subscribe().wait_for(is_revoked).await;
        REVOKED
    }

    /// Sends the current lists to the other end of a link and receives its lists, until the
    /// connection ends. Each list uses a separate stream.
    pub(crate) async fn exchange(&self, connection: &Connection) -> ReadEnd {
        tokio::select! {
            end = self.receive(connection) => end,
            end = self.send_lists(connection) => end,
        }
    }

    async fn send_lists(&self, connection: &Connection) -> ReadEnd {
        let mut newest = self.newest.subscribe();
        let mut sent_lists = NewestLists::default();
        loop {
            let now = newest.borrow_and_update().clone();
            for list in now.0.iter().filter(|list| !sent_lists.0.contains(list)) {
                if send(connection, list).await.is_err() {
                    return ReadEnd::Lost;
                }
            }
            sent_lists = now;
            tokio::select! {
                _ = newest.changed() => {}
                _ = connection.closed() => return ReadEnd::Lost,
            }
        }
    }

    async fn receive(&self, connection: &Connection) -> ReadEnd {
        let violation = ReadEnd::Violation(FrameViolation::Stream);
        while let Ok(mut stream) = connection.accept_uni().await {
            let mut tag = [0];
            match stream.read_exact(&mut tag).await {
                Ok(()) if tag == [LIST_TAG] => {}
                Ok(()) | Err(ReadExactError::FinishedEarly(_)) => return violation,
                Err(ReadExactError::ReadError(_)) => continue,
            }
            let list = match stream.read_to_end(REVOCATION_LIST_BYTES_MAX).await {
                Ok(list) => list,
                Err(ReadToEndError::TooLong) => return violation,
                Err(ReadToEndError::Read(_)) => continue,
            };
            match self.learn(&list) {
                // While an authority is being replaced, nodes may trust different ones.
                Ok(())
                | Err(RevocationError::OtherAuthority | RevocationError::Outdated { .. }) => {}
                Err(RevocationError::Malformed | RevocationError::Unsupported) => return violation,
            }
        }
        ReadEnd::Lost
    }
}

async fn send(connection: &Connection, list: &RevocationList) -> Result<(), WriteError> {
    let mut stream = connection.open_uni().await?;
    stream.write_all(&[LIST_TAG]).await?;
    stream.write_chunk(list.der.clone()).await?;
    // Fails only on a closed stream, which the writes have reported.
    let _ = stream.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::issue::{Ca, Validity};

    /// A peer controls these bytes.
    #[test]
    fn a_changed_list_is_refused() {
        use rustls_pki_types::pem::PemObject as _;

        let ca = Ca::create(&"c1".parse().unwrap(), Validity::days(1)).unwrap();
        let trusted = [CertificateDer::from_pem_slice(ca.files().cert_pem.as_bytes()).unwrap()];
        let pem = ca.revoke(None, &"07".parse().unwrap()).unwrap();
        let der = ca.revocation_list(&pem).unwrap().der.to_vec();
        assert_eq!(RevocationList::read(&der, &trusted).unwrap().number().low(), 1);
        assert!(RevocationList::read(&[&der[..], &[0]].concat(), &trusted).is_err());
        for at in 0..der.len() {
            assert!(RevocationList::read(&der[..at], &trusted).is_err(), "cut after {at} bytes");
            for bits in [1, 0x80, 0xff] {
                let mut changed = der.clone();
                changed[at] ^= bits;
                assert!(RevocationList::read(&changed, &trusted).is_err(), "byte {at} ^ {bits}");
            }
        }
    }

    #[test]
    fn a_serial_number_is_read_as_tools_write_it() {
        for (text, shown) in
            [("3F:a2:00", "3fa200"), ("003fa2", "3fa2"), ("fa2", "0fa2"), ("7", "07")]
        {
            assert_eq!(text.parse::<Serial>().unwrap().to_string(), shown, "{text}");
        }
        let longest = "ab".repeat(SERIAL_BYTES_MAX);
        assert_eq!(longest.parse::<Serial>().unwrap().to_string(), longest);
        for wrong in ["", ":", "n3", "3f a2", &(longest + "ab")] {
            assert_eq!(wrong.parse::<Serial>(), Err(SerialError), "{wrong}");
        }
    }
}
