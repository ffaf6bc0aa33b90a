//! Two processes with the certificate of one node.

use transport::{DownReason, Refusal};

use crate::support::{
    Cluster, Node, TIME_LIMIT, both_up, introduce, long_timeouts, runtime, until,
};

/// The node that stays, and the node whose certificate is copied. Either may choose the link.
const ORDERS: [[&str; 2]; 2] = [["n1", "n2"], ["n2", "n1"]];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_is_refused_while_the_first_answers() {
    let cluster = Cluster::new("c1");
    for [peer, copied] in ORDERS {
        let (mut peer, mut first) = (cluster.start(peer), cluster.start(copied));
        introduce(&peer, &first);
        both_up(&mut peer, &mut first).await;

        let mut second = cluster.start(copied);
        second.knows(&[&peer]);
        let status = || second.endpoint.status().remove(0);
        until(|| status().name_in_use).await;
        let expected_text = format!("another process runs as {copied}, at {}", first.at().address);
        assert!(status().last_error.unwrap().contains(&expected_text), "{:?}", status().last_error);
        peer.counted(|counters| counters.refused(Refusal::NameInUse) > 1).await;
        for node in [&peer, &first] {
            let counters = node.endpoint.counters();
            assert_eq!((counters.links_up, counters.links_down), (1, 0), "{}", node.name);
        }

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
    for [peer, crashed] in ORDERS {
        let (stays, crashes) = (runtime(), runtime());
        let mut peer = stays.block_on(async { Node::start(long_timeouts(cluster.config(peer))) });
        let mut first =
            crashes.block_on(async { Node::start(long_timeouts(cluster.config(crashed))) });
        introduce(&peer, &first);
        stays.block_on(peer.up());
        crashes.block_on(first.up());
        crashes.shutdown_timeout(TIME_LIMIT);
        drop(first);
        stays.block_on(async {
            let mut second = Node::start(long_timeouts(cluster.config(crashed)));
            second.knows(&[&peer]);
            assert_eq!(peer.down().await, DownReason::Superseded);
            both_up(&mut peer, &mut second).await;
            assert_eq!(peer.endpoint.counters().refused(Refusal::NameInUse), 0);
        });
    }
}
