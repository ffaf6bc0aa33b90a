//! Two processes with the certificate of one node.

use transport::{DownReason, Refusal};

use crate::restart::crash_one_of;
use crate::support::{Cluster, ORDERS, assert_one_link, both_up, link, long_timeouts, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_is_refused_while_the_first_answers() {
    let cluster = Cluster::new("c1");
    for [peer, copied] in ORDERS {
        let (mut peer, mut first) = (cluster.start(peer), cluster.start(copied));
        link(&mut peer, &mut first).await;

        let mut second = cluster.start(copied);
        second.knows(&[&peer]);
        let status = || second.endpoint.status().remove(0);
        until(|| status().name_in_use).await;
        let expected_text = format!("another process runs as {copied}, at {}", first.at().address);
        assert!(status().last_error.unwrap().contains(&expected_text), "{:?}", status().last_error);
        peer.counted(|counters| counters.refused(Refusal::NameInUse) > 1).await;
        assert_one_link([&peer, &first]);

        drop(first);
        assert_eq!(peer.down().await, DownReason::PeerStopped);
        both_up(&mut peer, &mut second).await;
        assert!(!second.endpoint.status()[0].name_in_use);
    }
}

/// A node may return at another address after a crash.
#[test]
fn a_second_process_replaces_one_that_does_not_answer() {
    let cluster = Cluster::new("c1");
    for names in ORDERS {
        let (stays, mut peer, _) = crash_one_of(&cluster, names, long_timeouts);
        stays.block_on(async {
            let mut second = cluster.start_with(names[1], long_timeouts);
            second.knows(&[&peer]);
            assert_eq!(peer.down().await, DownReason::Superseded);
            both_up(&mut peer, &mut second).await;
            assert_eq!(peer.counters().refused(Refusal::NameInUse), 0);
        });
    }
}
