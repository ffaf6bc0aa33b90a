//! The holder named in a certificate: a node or an operator, with its cluster.
//!
//! Only the subject alternative name matters. It contains one DNS name:
//! `NODE.CLUSTER.replica.internal` for a node, `NAME.operator.CLUSTER.replica.internal` for an
//! operator, or `CLUSTER.replica.internal` for the authority of a cluster.

use rustls_pki_types::{CertificateDer, ServerName};
use thiserror::Error;
use webpki::EndEntityCert;

use crate::name::{ClusterName, NodeName};
use crate::tls::identity::Holder;

const SUFFIX: &str = ".replica.internal";
const OPERATOR: &str = "operator";

/// The holder named in a certificate. The certificate may still be forged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Subject {
    Holder { holder: Holder, name: NodeName, cluster: ClusterName },
    Authority { cluster: ClusterName },
}

/// Why a certificate names neither a node nor an operator.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SubjectError {
    /// It cannot be parsed.
    #[error("it is not an X.509 certificate")]
    NotACertificate,
    /// It has no DNS name of the right form, or several names.
    #[error(
        "it must carry exactly one DNS name, NODE.CLUSTER{SUFFIX} or \
         NAME.{OPERATOR}.CLUSTER{SUFFIX}"
    )]
    OtherForm,
}

/// The DNS name in a node certificate.
pub(crate) fn node_dns_name(name: &NodeName, cluster: &ClusterName) -> String {
    format!("{name}.{cluster}{SUFFIX}")
}

/// The DNS name in an operator certificate.
pub(crate) fn operator_dns_name(name: &NodeName, cluster: &ClusterName) -> String {
    format!("{name}.{OPERATOR}.{cluster}{SUFFIX}")
}

/// The DNS name in the certificate of a cluster's authority.
pub(crate) fn authority_dns_name(cluster: &ClusterName) -> String {
    format!("{cluster}{SUFFIX}")
}

impl Subject {
    /// Reads the holder from a certificate.
    pub(crate) fn read(certificate: &CertificateDer<'_>) -> Result<Self, SubjectError> {
        let certificate =
            EndEntityCert::try_from(certificate).map_err(|_| SubjectError::NotACertificate)?;
        // Require exactly one name. With a wildcard or a second name, one certificate would be
        // valid for several nodes.
        let mut names = certificate.valid_dns_names();
        let (Some(text), None) = (names.next(), names.next()) else {
            return Err(SubjectError::OtherForm);
        };
        let subject = Self::parse(text).ok_or(SubjectError::OtherForm)?;
        let name = ServerName::try_from(text).map_err(|_| SubjectError::OtherForm)?;
        certificate.verify_is_valid_for_subject_name(&name).map_err(|_| SubjectError::OtherForm)?;
        Ok(subject)
    }

    fn parse(text: &str) -> Option<Self> {
        let labels: Vec<&str> = text.strip_suffix(SUFFIX)?.split('.').collect();
        let (holder, name, cluster) = match labels.as_slice() {
            [name, cluster] => (Holder::Node, name, cluster),
            [name, OPERATOR, cluster] => (Holder::Operator, name, cluster),
            [cluster] => return Some(Self::Authority { cluster: cluster.parse().ok()? }),
            _ => return None,
        };
        Some(Self::Holder { holder, name: name.parse().ok()?, cluster: cluster.parse().ok()? })
    }

    /// Name and cluster of the holder, if it is of the expected kind.
    pub(crate) fn names_of(self, expected: Holder) -> Option<(NodeName, ClusterName)> {
        let Self::Holder { holder, name, cluster } = self else { return None };
        (holder == expected).then_some((name, cluster))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_node_an_operator_or_nothing() {
        for (text, holder) in [
            ("n1.c1.replica.internal", Holder::Node),
            ("n1.operator.c1.replica.internal", Holder::Operator),
        ] {
            let (name, cluster) = ("n1".parse().unwrap(), "c1".parse().unwrap());
            assert_eq!(Subject::parse(text), Some(Subject::Holder { holder, name, cluster }));
        }
        let authority = Subject::parse("c1.replica.internal");
        assert_eq!(authority, Some(Subject::Authority { cluster: "c1".parse().unwrap() }));
        for wrong in [
            "n1.c1.replica.internal.example",
            "*.c1.replica.internal",
            "a.b.c1.replica.internal",
            ".replica.internal",
            "replica.internal",
        ] {
            assert_eq!(Subject::parse(wrong), None, "{wrong}");
        }
    }
}
