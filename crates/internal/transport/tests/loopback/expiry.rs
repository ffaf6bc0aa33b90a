//! Certificates that expire or change while a link exists.

use std::time::{Duration, SystemTime};

use transport::issue::Validity;
use transport::{DownReason, Event, Identity, IdentityError, Lane, Refusal, SendError};

use crate::support::{Cluster, assert_frames_pass, both_up, link, node_name, replace, until};

/// Validity of the certificate from now on: long enough for two nodes to start and connect on a
/// busy machine.
const VALID: Duration = Duration::from_secs(5);

/// Maximum age of a link. It ends between half of this and all of it, which is after the expiry.
const AGE_MAX: Duration = Duration::from_secs(20);

/// An expired certificate does not end a link before its maximum age, but allows no new link. A new
/// certificate restores the link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_outlives_its_certificate_by_at_most_its_maximum_age() {
    let cluster = Cluster::new("c1");
    let mut a = cluster.start_with("n1", |config| config.limits.connection_age_max = AGE_MAX);

    let now = SystemTime::now();
    let validity = Validity { from: now - Duration::from_secs(60), until: now + VALID };
    let short = cluster.ca.node(&node_name("n2"), validity).unwrap();
    let load = || Identity::load(&cluster.files_of("n2"), cluster.ca.cluster());
    let mut b = cluster.start_with("n2", |config| {
        cluster.write("n2", &short);
        config.identity = load().unwrap();
    });
    link(&mut a, &mut b).await;

    until(|| matches!(load(), Err(IdentityError::Expired { .. }))).await;
    assert_frames_pass(&mut a, &mut b).await;

    assert_eq!(a.down().await, DownReason::Aged);
    assert_eq!(b.down().await, DownReason::Aged);
    a.counted(|counters| counters.refused(Refusal::OutsideValidity) > 1).await;
    a.reports("expired").await;
    assert_eq!(a.counters().links_up, 1);

    cluster.write("n2", &cluster.certificate("n2"));
    both_up(&mut a, &mut b).await;
}

/// Frames are numbered: all accepted frames arrive, once and in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reloading_certificates_loses_no_frames() {
    let cluster = Cluster::new("c1");
    let (a, mut b) = cluster.pair().await;
    let mut sent = 0_u32;
    for _ in 0..3 {
        let before = a.counters().reloads;
        let issued = cluster.certificate("n1");
        // Replace the key first. For a moment the two do not match, and the old pair stays in use.
        replace(&cluster.path("n1.key"), &issued.key_pem);
        replace(&cluster.path("n1.pem"), &issued.cert_pem);
        while a.counters().reloads == before {
            match a.endpoint.try_send(&b.name, Lane::Live, &sent.to_be_bytes()) {
                Ok(()) => sent += 1,
                Err(error) => assert_eq!(error, SendError::Full),
            }
            tokio::task::yield_now().await;
        }
    }
    for number in 0..sent {
        let event = b.next().await;
        assert!(
            matches!(&event, Event::Frame { frame, .. } if **frame == number.to_be_bytes()),
            "expected frame {number}, got {event:?}"
        );
    }
    assert_eq!(b.counters().links_up, 1, "the link is not re-established");
}

#[cfg(unix)]
#[tokio::test]
async fn a_key_is_reloaded_once_its_permissions_are_corrected() {
    use std::os::unix::fs::PermissionsExt as _;

    let cluster = Cluster::new("c1");
    let node = cluster.start("n1");
    let key = cluster.path("n1.key");
    let chmod = |bits| std::fs::set_permissions(&key, std::fs::Permissions::from_mode(bits));
    chmod(0o644).unwrap();
    let issued = cluster.certificate("n1");
    std::fs::write(&key, issued.key_pem).unwrap();
    replace(&cluster.path("n1.pem"), &issued.cert_pem);
    node.counted(|counters| counters.reloads_failed > 0).await;
    chmod(0o600).unwrap();
    node.counted(|counters| counters.reloads == 1).await;
}

#[tokio::test]
async fn a_certificate_is_reloaded_once_it_is_valid() {
    let cluster = Cluster::new("c1");
    let node = cluster.start("n1");
    let soon = Validity { from: SystemTime::now() + Duration::from_secs(2), ..Validity::days(1) };
    cluster.write("n1", &cluster.ca.node(&node_name("n1"), soon).unwrap());
    node.counted(|counters| counters.reloads == 1).await;
}
