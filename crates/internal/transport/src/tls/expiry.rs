//! The expiry of this node's certificate, and the warning before it.

use std::time::{Duration, SystemTime};

use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::limits::EXPIRY_WARNING;
use crate::tls::credentials::provider;

/// The validity period of a certificate, in Unix time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lifetime {
    from: Duration,
    until: Duration,
}

impl Lifetime {
    /// Reads the validity. `webpki` reveals it only in the error for an invalid time, so this
    /// verifies the certificate at the earliest and the latest possible time.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = EndEntityCert::try_from(certificate).ok()?;
        let algorithms = provider().signature_verification_algorithms.all;
        let at = |time| {
            let (time, usage) = (UnixTime::since_unix_epoch(time), KeyUsage::client_auth());
            certificate.verify_for_usage(algorithms, &[], &[], time, usage, None, None).err()
        };
        let seconds = |time: UnixTime| Duration::from_secs(time.as_secs());
        let Some(webpki::Error::CertNotValidYet { not_before, .. }) = at(Duration::ZERO) else {
            return None;
        };
        let Some(webpki::Error::CertExpired { not_after, .. }) = at(Duration::MAX) else {
            return None;
        };
        Some(Self { from: seconds(not_before), until: seconds(not_after) })
    }

    /// The last valid second, in Unix time.
    pub(crate) fn until(&self) -> u64 {
        self.until.as_secs()
    }

    /// True if the last valid second has passed.
    pub(crate) fn is_over(&self, now: SystemTime) -> bool {
        now.duration_since(SystemTime::UNIX_EPOCH).is_ok_and(|now| now.as_secs() > self.until())
    }

    /// A warning for the operator, starting 30 days before the expiry, or after two thirds of a
    /// shorter validity. The expiry itself is a `CertificateProblem`.
    pub(crate) fn warning(&self, now: SystemTime) -> Option<String> {
        const HOUR: u64 = 60 * 60;

        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let left = self.until.checked_sub(now)?;
        if left > EXPIRY_WARNING.min((self.until - self.from) / 3) {
            return None;
        }
        let what = match left.as_secs() / HOUR {
            0 => "expires within an hour".to_owned(),
            hours if hours < 48 => format!("expires in {hours} hours"),
            hours => format!("expires in {} days", hours / 24),
        };
        Some(format!("this node's certificate {what}: renew it with `cert renew`"))
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::tls::issue::{Ca, Validity};

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    #[test]
    fn the_expiry_warning_scales_with_the_lifetime() {
        let from = SystemTime::UNIX_EPOCH + 20_000 * DAY;
        let warnings = |days: u32| {
            let validity = Validity { from, until: from + days * DAY };
            let ca = Ca::create(&"c1".parse().unwrap(), validity).unwrap();
            let pem = ca.node(&"n1".parse().unwrap(), validity).unwrap().cert_pem;
            let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            let lifetime = Lifetime::of(&certificate).unwrap();
            assert_eq!(lifetime.until(), (20_000 * DAY + days * DAY).as_secs());
            assert!(!lifetime.is_over(validity.until));
            assert!(lifetime.is_over(validity.until + Duration::from_secs(1)));
            move |day: u32| lifetime.warning(from + day * DAY)
        };
        let year = warnings(365);
        assert_eq!(year(334), None);
        assert!(year(335).unwrap().contains("expires in 30 days: renew it"));
        assert!(year(364).unwrap().contains("expires in 24 hours"));
        assert!(year(365).unwrap().contains("expires within an hour"));
        let week = warnings(9);
        assert_eq!(week(5), None);
        assert!(week(6).unwrap().contains("expires in 3 days"));
    }
}
