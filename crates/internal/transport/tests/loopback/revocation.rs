//! Stolen certificates: after one node receives the revocation list, all nodes refuse them.

use std::path::PathBuf;

use bytes::Bytes;
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::PemObject as _;
use transport::hostile::HostileLink;
use transport::{
    DownReason, FrameViolation, Identity, Lane, OperatorError, Refusal, RevocationPaths, TlsPaths,
};

use crate::support::operator::{ann, assert_answered, connect, connect_error};
use crate::support::{Cluster, Node, both_up, introduce, link, replace, until};

const REVOKED: &str = "its certificate was revoked";

/// First byte of a stream with a revocation list.
const LIST_TAG: u8 = 4;

/// The list after `earlier`, which also revokes the certificate in a file.
fn revoke(cluster: &Cluster, earlier: Option<&str>, paths: &TlsPaths) -> String {
    let earlier = earlier.map(|pem| cluster.ca.revocation_list(pem).unwrap());
    let issued = cluster.ca.recognize(&std::fs::read_to_string(&paths.cert).unwrap()).unwrap();
    cluster.ca.revoke(earlier.as_ref(), &issued.serial).unwrap()
}

/// A node that checks the administrator's file and saves the newest list.
fn start(cluster: &Cluster, name: &str) -> Node {
    let (given, kept) = (Some(given(cluster, name)), Some(cluster.path(&format!("{name}.kept"))));
    cluster.start_with(name, |config| config.revocation = RevocationPaths { given, kept })
}

fn given(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.path(&format!("{name}.revoked"))
}

fn is_revoked(reason: &DownReason) -> bool {
    *reason == DownReason::Disconnected(REVOKED.to_owned())
}

/// An attacker with the key and certificate of n3.
fn stolen_identity(cluster: &Cluster) -> (Node, TlsPaths) {
    let stolen = cluster.write("stolen", &cluster.certificate("n3"));
    let identity = Identity::load(&stolen, cluster.ca.cluster()).unwrap();
    (cluster.start_with("n3", |config| config.identity = identity), stolen)
}

/// The attacker dials, and is dialled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_node_is_shut_out_everywhere_and_its_next_certificate_is_let_in() {
    let cluster = Cluster::new("c1");
    let (mut a, mut b) = (start(&cluster, "n1"), start(&cluster, "n2"));
    link(&mut a, &mut b).await;
    let (mut stolen_identity, stolen) = stolen_identity(&cluster);
    stolen_identity.knows(&[&a, &b]);
    a.knows(&[&b, &stolen_identity]);
    b.knows(&[&a, &stolen_identity]);
    both_up(&mut a, &mut b).await;
    stolen_identity.up().await;
    stolen_identity.up().await;

    // Received frames that were not taken yet are dropped.
    stolen_identity.send(&a, Lane::Live, "late");
    a.counted(|counters| counters.lane(Lane::Live).frames_in == 1).await;
    replace(&given(&cluster, "n1"), &revoke(&cluster, None, &stolen));
    assert!(is_revoked(&b.down().await), "the list did not reach n2");
    // n2 may close its link before n1 does.
    a.counted(|counters| counters.links_down == 1).await;
    assert!(is_revoked(&a.down().await));
    for node in [&a, &b] {
        node.counted(|counters| counters.refused(Refusal::Revoked) > 3).await;
        assert_eq!((node.counters().revocation_list, node.counters().revoked), (1, 1));
    }
    until(|| {
        let status = stolen_identity.endpoint.status();
        status.iter().all(|peer| {
            !peer.up && peer.last_error.as_ref().is_some_and(|why| why.contains(REVOKED))
        })
    })
    .await;

    // The same name with a new certificate.
    let mut real = cluster.start("n3");
    real.knows(&[&a, &b]);
    both_up(&mut a, &mut b).await;
    real.up().await;
    real.up().await;
    assert_eq!(a.counters().links_down, 1, "no other link has ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_knows_the_revocations_before_it_connects() {
    let cluster = Cluster::new("c1");
    let (a, (stolen_identity, stolen)) = (start(&cluster, "n1"), stolen_identity(&cluster));
    replace(&given(&cluster, "n1"), &revoke(&cluster, None, &stolen));
    until(|| cluster.path("n1.kept").exists()).await;
    drop(a);
    std::fs::remove_file(given(&cluster, "n1")).unwrap();
    let a = start(&cluster, "n1");
    introduce(&a, &stolen_identity);
    a.counted(|counters| counters.refused(Refusal::Revoked) > 1).await;
    assert_eq!(a.counters().links_up, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_list_is_reported_once_and_the_newest_stays_active() {
    let cluster = Cluster::new("c1");
    let (a, file) = (start(&cluster, "n1"), given(&cluster, "n1"));
    let (n2, n3) = (cluster.paths("n2"), cluster.paths("n3"));
    let first = revoke(&cluster, None, &n2);
    let second = revoke(&cluster, Some(&first), &n3);
    replace(&file, &second);
    a.counted(|counters| (counters.revocation_list, counters.revoked) == (2, 2)).await;

    // A list of another authority with the same name, a list that lacks a revoked certificate, and
    // an invalid file.
    let other = revoke(&Cluster::new("c1"), None, &n3);
    let forgotten = revoke(&cluster, None, &cluster.paths("n4"));
    let mut failed = 0;
    for wrong in [&other, &forgotten, "nothing"] {
        replace(&file, wrong);
        failed += 1;
        a.counted(|counters| counters.reloads_failed == failed).await;
    }
    // An older list without other entries is not an error: the newer one came from another node.
    replace(&file, &first);
    let third = revoke(&cluster, Some(&second), &cluster.paths("n4"));
    replace(&file, &third);
    a.counted(|counters| (counters.revocation_list, counters.revoked) == (3, 3)).await;
    assert_eq!(a.counters().reloads_failed, failed);
}

/// While one authority replaces the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_authority_has_a_list_of_its_own() {
    let (old, new) = (Cluster::new("c1"), Cluster::new("c1"));
    let both = [&old, &new].map(|cluster| cluster.ca.files().cert_pem.as_str()).concat();
    replace(&old.path("ca.pem"), &both);
    let node = start(&old, "n1");
    let lists = [&old, &new].map(|cluster| revoke(cluster, None, &cluster.paths("n2"))).concat();
    replace(&given(&old, "n1"), &lists);
    node.counted(|counters| (counters.revocation_list, counters.revoked) == (1, 2)).await;
    until(|| old.path("n1.kept").exists()).await;
    drop(node);
    std::fs::remove_file(given(&old, "n1")).unwrap();
    assert_eq!(start(&old, "n1").counters().revoked, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_cannot_revoke_anybody() {
    let cluster = Cluster::new("c1");
    let mut node = cluster.start("n1");
    node.cannot_reach("n2");
    let peer = cluster.certificate("n2");
    let forged = revoke(&Cluster::new("c1"), None, &cluster.paths("n3"));
    let forged = CertificateRevocationListDer::from_pem_slice(forged.as_bytes()).unwrap();
    let too_long = [vec![LIST_TAG], vec![0; 64 * 1024 + 1]].concat();
    for (wrong, is_violation) in [
        ([&[LIST_TAG][..], &forged].concat(), false),
        (vec![LIST_TAG, 0x30], true),
        (too_long, true),
    ] {
        let at = node.address();
        let link = HostileLink::establish(at, &peer, 1, Bytes::from("evil")).await.unwrap();
        node.up().await;
        let mut stream = link.control.open(&wrong).await.unwrap();
        stream.finish();
        if is_violation {
            assert_eq!(node.down().await, DownReason::Violation(FrameViolation::Stream));
        } else {
            // The node accepts another stream, so the link continues.
            let second = link.control.open(&[9]).await.unwrap();
            assert_eq!(node.down().await, DownReason::Violation(FrameViolation::Stream));
            drop(second);
        }
    }
    assert_eq!(node.counters().revocation_list, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_operator_is_disconnected_and_refused() {
    let cluster = Cluster::new("c1");
    let (node, identity) = (start(&cluster, "n1"), ann(&cluster));
    let mut operators = node.endpoint.operators().unwrap();
    let operator = connect(&node, &identity).await;
    assert_answered(&operator, &mut operators).await;
    replace(&given(&cluster, "n1"), &revoke(&cluster, None, &cluster.files_of("ann")));
    let lost = operator.request(Bytes::from("status")).await.unwrap_err();
    assert!(
        matches!(&lost, OperatorError::Lost { reason_text, .. } if reason_text.contains(REVOKED)),
        "{lost}"
    );
    let refused = connect_error(&identity, &node.at().address, "revoked").await;
    assert!(matches!(refused, OperatorError::Refused { .. }), "{refused}");
}
