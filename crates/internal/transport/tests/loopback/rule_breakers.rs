//! Peers with genuine certificates that break the rules are refused and counted, without memory
//! growth.

use bytes::Bytes;
use tokio::time::timeout;
use transport::hostile::{HostileConnection, HostileLink, stream_header};
use transport::issue::CertAndKey;
use transport::{Counters, DownReason, EndpointConfig, FrameViolation, Lane, Limits, Refusal};

use crate::support::{Cluster, Node, TIME_LIMIT, limits, node_name, tolerable_connect_timeout};

/// A node, and the certificate of its only peer.
fn node_and_peer(change: impl FnOnce(&mut EndpointConfig)) -> (Node, CertAndKey) {
    let cluster = Cluster::new("c1");
    let node = cluster.start_with("n1", change);
    node.cannot_reach("n2");
    (node, cluster.certificate("n2"))
}

async fn establish(node: &mut Node, peer: &CertAndKey) -> HostileLink {
    let at = node.address();
    let link = timeout(TIME_LIMIT, HostileLink::establish(at, peer, 1, Bytes::from("evil")));
    let link = link.await.expect("no link").unwrap();
    assert_eq!(node.up().await, "evil");
    link
}

#[tokio::test]
async fn an_oversize_length_ends_the_link_on_each_lane() {
    let (mut node, peer) = node_and_peer(|_| {});
    let limit = limits().frame_bytes_max;
    for (nth, lane) in Lane::ALL.into_iter().enumerate() {
        for announced in [limit + 1, u32::MAX as usize] {
            let before = node.counters().frames_refused;
            let mut link = establish(&mut node, &peer).await;
            let header = u32::try_from(announced).unwrap().to_be_bytes();
            link.lanes[nth].send(&header).await.unwrap();
            let violation = FrameViolation::TooLong { announced, limit };
            assert_eq!(node.down().await, DownReason::Violation(violation), "{lane:?}");
            let text = link.control.closed().await;
            assert!(text.contains("was announced"), "{text}");
            assert_eq!(node.counters().frames_refused, before + 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_before_the_violation_are_delivered_as_sent() {
    let (mut node, peer) = node_and_peer(|_| {});
    let mut link = establish(&mut node, &peer).await;
    // Frames are decoded correctly from pieces of any size.
    for byte in [0, 0, 0, 2, b'o', b'k', 0, 0, 0, 0] {
        link.lanes[1].send(&[byte]).await.unwrap();
    }
    assert_eq!(node.frame().await, (Lane::Live, Bytes::from("ok")));
    assert_eq!(node.frame().await, (Lane::Live, Bytes::new()));
    link.lanes[1].send(&[0, 0, 0, 9, 1]).await.unwrap();
    link.lanes[1].finish();
    let truncated = DownReason::Violation(FrameViolation::Truncated);
    assert_eq!(node.down().await, truncated);
}

/// A peer that sends a thousand invalid frames at once causes one event and the cost of one frame.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnect_drops_all_frames_of_the_link() {
    const FRAMES: u64 = 1_000;
    let (mut node, peer) = node_and_peer(|_| {});
    let mut link = establish(&mut node, &peer).await;
    let frames = [0, 0, 0, 1, b'x'].repeat(FRAMES as usize);
    for lane in &mut link.lanes {
        lane.send(&frames).await.unwrap();
    }
    let all =
        |counters: &Counters| Lane::ALL.iter().all(|lane| counters.lane(*lane).frames_in == FRAMES);
    node.counted(all).await;
    assert_eq!(node.frame().await, (Lane::Control, Bytes::from("x")));
    node.endpoint.disconnect(&node_name("n2"), "wrong");
    assert_eq!(node.down().await, DownReason::Disconnected("wrong".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unexpected_stream_ends_the_link() {
    let (mut node, peer) = node_and_peer(|_| {});
    let link = establish(&mut node, &peer).await;
    let _stream = link.control.open(&[9]).await.unwrap();
    assert_eq!(node.down().await, DownReason::Violation(FrameViolation::Stream));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_first_message_is_refused() {
    let (node, peer) = node_and_peer(|_| {});
    let mut oversize = stream_header(7, b"");
    let end = oversize.len();
    oversize[end - 2..].copy_from_slice(&u16::MAX.to_be_bytes());
    let mut other_lane = stream_header(7, b"");
    other_lane[0] = Lane::ALL.len() as u8;
    for (nth, wrong) in [&[0xff; 200][..], &oversize, &other_lane].into_iter().enumerate() {
        let connection = node.connect_as(&peer).await;
        let _stream = connection.open(wrong).await.unwrap();
        node.counted(|counters| counters.refused(Refusal::StreamHeader) == nth as u64 + 1).await;
        connection.closed().await;
    }
    assert_eq!(node.counters().links_up, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_handshake_times_out() {
    let (node, peer) = node_and_peer(tolerable_connect_timeout);
    let connection = node.connect_as(&peer).await;
    timeout(TIME_LIMIT, connection.closed()).await.unwrap();
    node.counted(|counters| counters.refused(Refusal::Slow) == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unpaired_connections_are_limited_and_time_out() {
    let (node, peer) = node_and_peer(tolerable_connect_timeout);
    let mut connections = Vec::new();
    for link in 1..=12 {
        let connection = node.connect_as(&peer).await;
        let stream = connection.open(&stream_header(link, b"half")).await.unwrap();
        connections.push((connection, stream));
    }
    for (connection, _stream) in connections {
        timeout(TIME_LIMIT, connection.closed()).await.unwrap();
    }
    assert_eq!(node.counters().links_up, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_link_of_the_same_process_is_refused() {
    let (mut node, peer) = node_and_peer(|_| {});
    let mut first = establish(&mut node, &peer).await;
    let at = node.address();
    let second = HostileLink::establish(at, &peer, 1, Bytes::from("evil")).await;
    assert!(second.unwrap_err().to_string().contains("another link already exists"));
    first.lanes[0].send(&[0, 0, 0, 0]).await.unwrap();
    assert_eq!(node.frame().await, (Lane::Control, Bytes::new()));
    assert_eq!(node.counters().links_up, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_connections_than_the_limit_are_refused() {
    let cluster = Cluster::new("c1");
    let limits: [fn(&mut Limits); 2] =
        [|limits| limits.connections_max = 0, |limits| limits.handshakes_max = 0];
    for set in limits {
        let node = cluster.start_with("n1", |config| set(&mut config.limits));
        let peer = cluster.certificate("n2");
        HostileConnection::connect(node.address(), Some(&peer)).await.unwrap_err();
        assert_eq!(node.counters().refused(Refusal::Busy), 1);
    }
}

/// Attackers without a certificate, from other addresses than the member's.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs 127.0.0.2 and up; `cargo x ci test` runs it"]
async fn half_open_handshakes_keep_no_member_out() {
    use transport::hostile::HalfOpen;

    use crate::support::{both_up, long_timeouts};

    let cluster = Cluster::new("c1");
    let mut config = cluster.config("n1");
    // The handshakes stay open for longer than the test.
    config.limits.connect_timeout = 2 * TIME_LIMIT;
    long_timeouts(&mut config);
    (config.limits.handshakes_before_retry, config.limits.handshakes_max) = (2, 8);
    let mut node = cluster.try_start(config).unwrap();
    let at = node.address();
    let from = |host: u8| HalfOpen::begin(at, [127, 0, 0, host].into(), 20).unwrap();
    let _one = from(2);
    node.counted(|counters| counters.refused(Refusal::Busy) > 0).await;
    // A single address cannot take all slots.
    HostileConnection::connect(at, None).await.unwrap();
    let _other = from(3);
    let refused = async { while HostileConnection::connect(at, None).await.is_ok() {} };
    timeout(TIME_LIMIT, refused).await.expect("the handshake slots never filled up");

    let mut member = cluster.start("n2");
    node.cannot_reach(&member.name);
    member.knows(&[&node]);
    both_up(&mut member, &mut node).await;
}
