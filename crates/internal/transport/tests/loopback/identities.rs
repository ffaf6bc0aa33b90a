//! Files that are not a valid identity cause one clear line with file, problem and remedy. The
//! files of nodes and of operators get the same checks.

use std::path::Path;

use transport::issue::Validity;
use transport::{ClusterName, Identity, IdentityError, OperatorIdentity, TlsFile, TlsPaths};

use crate::support::{Cluster, future, node_name, past, replace};

/// The holder of a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    Node,
    Operator,
}

const HOLDERS: [Holder; 2] = [Holder::Node, Holder::Operator];

impl Holder {
    /// Issues and writes a certificate.
    fn write(self, cluster: &Cluster, validity: Validity) -> TlsPaths {
        let issued = match self {
            Self::Node => cluster.ca.node(&node_name("ann"), validity),
            Self::Operator => cluster.ca.operator(&node_name("ann"), validity),
        };
        cluster.write("ann", &issued.unwrap())
    }

    /// Loads the files. Returns how the identity is printed.
    fn load(self, paths: &TlsPaths, cluster: &ClusterName) -> Result<String, IdentityError> {
        Ok(match self {
            Self::Node => format!("{:?}", Identity::load(paths, cluster)?),
            Self::Operator => format!("{:?}", OperatorIdentity::load(paths, cluster)?),
        })
    }

    /// Expects that loading fails, with this file to correct, and with the file and a remedy in the
    /// message.
    fn refused(self, cluster: &Cluster, paths: &TlsPaths, file: &Path) -> IdentityError {
        let error = self.load(paths, cluster.ca.cluster()).expect_err("it must be refused");
        self.assert_message(&error, file);
        let reported_file = match error.file() {
            TlsFile::Ca => &paths.ca,
            TlsFile::Cert => &paths.cert,
            TlsFile::Key => &paths.key,
        };
        assert_eq!(reported_file, file, "{error}");
        error
    }

    fn assert_message(self, error: &IdentityError, file: &Path) {
        let text = error.to_string();
        assert!(text.contains(&file.display().to_string()), "{text}");
        let remedy = text.split_once(';').map_or("", |(_, remedy)| remedy);
        assert!(!remedy.is_empty() && !text.contains('\n'), "no remedy, or not one line: {text}");
        assert!(self == Self::Node || !text.contains("cert node"), "{text}");
    }
}

#[test]
fn an_identity_shows_its_names_and_hides_its_key() {
    let cluster = Cluster::new("c1");
    for (holder, printed) in [
        (Holder::Node, "Identity { name: ann, cluster: c1, .. }"),
        (Holder::Operator, "OperatorIdentity { name: ann, cluster: c1, .. }"),
    ] {
        let paths = holder.write(&cluster, Validity::days(1));
        assert_eq!(holder.load(&paths, cluster.ca.cluster()).unwrap(), printed);
    }
}

#[test]
fn a_file_that_is_missing_or_not_pem() {
    let cluster = Cluster::new("c1");
    let (missing, junk) = (cluster.path("missing.pem"), cluster.path("junk.pem"));
    replace(&junk, "no PEM at all");
    for holder in HOLDERS {
        let good = holder.write(&cluster, Validity::days(1));
        for at in 0..3 {
            let with = |file: &Path| {
                let mut paths = good.clone();
                *[&mut paths.ca, &mut paths.cert, &mut paths.key][at] = file.to_owned();
                holder.refused(&cluster, &paths, file)
            };
            assert!(matches!(with(&missing), IdentityError::Read { .. }));
            assert!(matches!(with(&junk), IdentityError::NotPem { .. }));
        }
    }
}

#[cfg(unix)]
#[test]
fn a_key_that_others_can_read() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::new("c1");
    for holder in HOLDERS {
        let paths = holder.write(&cluster, Validity::days(1));
        let set = |bits| {
            std::fs::set_permissions(&paths.key, std::fs::Permissions::from_mode(bits)).unwrap();
        };
        let is_exposed = |bits| {
            set(bits);
            let error = holder.refused(&cluster, &paths, &paths.key);
            matches!(error, IdentityError::Exposed { permissions, .. } if permissions == bits)
        };
        assert!([0o604, 0o660, 0o644].into_iter().all(is_exposed));
        // Kubernetes mounts secrets like this: they belong to root, and the group of the process
        // can read them.
        if std::os::unix::fs::chown(&paths.key, Some(0), None).is_ok() {
            for bits in [0o440, 0o640] {
                set(bits);
                holder.load(&paths, cluster.ca.cluster()).unwrap();
            }
        }
        // Only root can change the owner. For other users, the key already has a different owner
        // than root.
        let _ = std::os::unix::fs::chown(&paths.key, Some(1), None);
        assert!([0o440, 0o640].into_iter().all(is_exposed));
    }
}

#[test]
fn a_certificate_with_another_key_time_authority_or_cluster() {
    let cluster = Cluster::new("c1");
    let other_key = cluster.paths("n1").key;
    for holder in HOLDERS {
        let paths = holder.write(&cluster, past());
        let error = holder.refused(&cluster, &paths, &paths.cert);
        assert!(matches!(error, IdentityError::Expired { .. }), "{error}");
        let paths = holder.write(&cluster, future());
        let error = holder.refused(&cluster, &paths, &paths.cert);
        assert!(matches!(error, IdentityError::NotYetValid { .. }), "{error}");

        let good = holder.write(&cluster, Validity::days(1));
        let paths = TlsPaths { key: other_key.clone(), ..good.clone() };
        let error = holder.refused(&cluster, &paths, &paths.key);
        assert!(matches!(error, IdentityError::KeyMismatch { .. }), "{error}");
        // Another authority with the same name, and one with another name.
        for other in ["c1", "c2"] {
            let other = Cluster::new(other);
            let paths = TlsPaths { ca: other.path("ca.pem"), ..good.clone() };
            let error = holder.refused(&cluster, &paths, &paths.cert);
            assert!(matches!(error, IdentityError::OtherAuthority { .. }), "{error}");
        }
        let error = holder.load(&good, &"c2".parse().unwrap()).unwrap_err();
        holder.assert_message(&error, &good.cert);
        assert!(matches!(error, IdentityError::OtherCluster { .. }), "{error}");
    }
}

#[test]
fn a_certificate_for_another_purpose() {
    let cluster = Cluster::new("c1");
    let operator = Holder::Operator.write(&cluster, Validity::days(1));
    let error = Holder::Node.refused(&cluster, &operator, &operator.cert);
    assert!(matches!(error, IdentityError::NotANode { .. }), "{error}");
    let node = cluster.paths("n1");
    let error = Holder::Operator.refused(&cluster, &node, &node.cert);
    assert!(matches!(error, IdentityError::NotAnOperator { .. }), "{error}");
    let names = ["*.c1.replica.internal", "*.operator.c1.replica.internal"];
    for (holder, name) in HOLDERS.into_iter().zip(names) {
        let wildcard = cluster.ca.forge(&[name], Validity::days(1)).unwrap();
        let paths = cluster.write("any", &wildcard);
        let error = holder.refused(&cluster, &paths, &paths.cert);
        assert!(matches!(error, IdentityError::NoHolder { .. }), "{error}");
    }
}
