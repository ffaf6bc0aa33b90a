//! Links and lanes between correct nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use transport::{DownReason, Endpoint, Event, Lane, Limits, PeerAddress, Refusal, SendError};

use crate::support::{
    Cluster, Node, TIME_LIMIT, assert_frames_pass, assert_one_link, both_up, introduce, link,
    node_name, short_connect_timeout, silent_socket, until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_arrive_on_each_lane_in_order() {
    const FRAMES: u32 = 500;
    let (a, mut b) = Cluster::new("c1").pair().await;
    for number in 0..FRAMES {
        for lane in Lane::ALL {
            a.send(&b, lane, Bytes::copy_from_slice(&number.to_be_bytes()));
        }
    }
    let mut next = BTreeMap::from(Lane::ALL.map(|lane| (lane, 0)));
    for _ in 0..3 * FRAMES {
        let (lane, frame) = b.frame().await;
        let next = next.get_mut(&lane).unwrap();
        assert_eq!(frame, u32::to_be_bytes(*next)[..]);
        *next += 1;
    }
    assert!(next.values().all(|next| *next == FRAMES));
    let (out, arrived) = (a.counters(), b.counters());
    for lane in Lane::ALL {
        assert_eq!(out.lane(lane).frames_out, u64::from(FRAMES));
        assert_eq!(arrived.lane(lane).bytes_in, u64::from(4 * FRAMES));
    }
    assert!(arrived.datagrams > 0);
    assert_eq!(arrived.datagrams_stray, 0, "all datagrams belong to the link");
    assert!(out.datagrams_sent > 0);
    let frames = u64::from(FRAMES) * Lane::ALL.len() as u64 * 4;
    assert!(out.bytes_sent > frames && arrived.bytes_received > frames, "{out:?} {arrived:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_dial_at_once_have_one_link() {
    let cluster = Cluster::new("c1");
    for _ in 0..20 {
        let (mut a, mut b) = cluster.pair().await;
        assert_frames_pass(&mut a, &mut b).await;
        assert_one_link([&a, &b]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_reachable_side_is_enough_whichever_it_is() {
    let cluster = Cluster::new("c1");
    for dialer in ["n1", "n2"] {
        let (mut a, mut b) = (cluster.start("n1"), cluster.start("n2"));
        introduce(&a, &b);
        let (blind, other) = if dialer == "n1" { (&b, &a) } else { (&a, &b) };
        blind.cannot_reach(&other.name);
        both_up(&mut a, &mut b).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_bulk_lane_stops_neither_control_nor_live() {
    const FRAMES: u64 = 100;
    let (a, mut b) = Cluster::new("c1").pair().await;
    // `b` takes no events, so the queue of `a` fills up with bulk frames.
    let bulk = fill(&a, &b, Lane::Bulk);
    for _ in 0..FRAMES {
        a.send(&b, Lane::Control, "alive");
        a.send(&b, Lane::Live, "delta");
    }
    b.counted(|counters| {
        let arrived = |lane| counters.lane(lane).frames_in;
        arrived(Lane::Control) == FRAMES && arrived(Lane::Live) == FRAMES
    })
    .await;
    let arrived = b.counters().lane(Lane::Bulk).frames_in;
    assert!(arrived < bulk / 2, "{arrived} of {bulk} bulk frames arrived despite backpressure");
    // Urgent frames are also taken first.
    let mut taken = Vec::new();
    while taken.iter().filter(|lane| **lane == Lane::Control).count() < FRAMES as usize {
        taken.push(b.frame().await.0);
    }
    let bulk_before = taken.iter().filter(|lane| **lane == Lane::Bulk).count();
    assert!(bulk_before < 10, "{bulk_before} bulk frames were taken before control");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_events_of_a_peer_come_to_one_reader() {
    let cluster = Cluster::new("c1");
    let config = cluster.config("n0");
    let (endpoint, readers) = Endpoint::start_parallel(config, 3).unwrap();
    let peers: Vec<Node> = ["n1", "n2", "n3", "n4"].map(|name| cluster.start(name)).into();
    endpoint.set_peers(peers.iter().map(Node::at).collect());
    let readers = readers.into_iter().map(|mut events| {
        tokio::spawn(async move {
            let mut received = BTreeMap::<_, Vec<String>>::new();
            while let Some(event) = events.next().await {
                let (peer, what) = match event {
                    Event::Up { peer, .. } => (peer, "up".to_owned()),
                    Event::Frame { peer, frame, .. } => (peer, format!("{frame:?}")),
                    Event::Down { peer, .. } => (peer, "down".to_owned()),
                };
                received.entry(peer).or_default().push(what);
            }
            received
        })
    });
    let readers: Vec<_> = readers.collect();
    let (own, address) = (node_name("n0"), endpoint.local_addr().to_string());
    for mut peer in peers {
        peer.endpoint.set_peers(vec![PeerAddress { name: own.clone(), address: address.clone() }]);
        peer.up().await;
        peer.endpoint.try_send(&own, Lane::Live, b"hi").unwrap();
        peer.endpoint.shutdown(TIME_LIMIT).await;
    }
    let is_over = || endpoint.status().iter().all(|peer| !peer.up);
    until(is_over).await;
    endpoint.shutdown(TIME_LIMIT).await;
    let (mut count, mut busy_readers) = (0, 0);
    for reader in readers {
        let peers = reader.await.unwrap();
        busy_readers += usize::from(!peers.is_empty());
        for (peer, received) in peers {
            assert_eq!(received, ["up", "b\"hi\"", "down"], "{peer}");
            count += 1;
        }
    }
    assert_eq!(count, 4);
    assert!(busy_readers > 1, "one reader has all peers");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_overtakes_flowing_bulk() {
    const ROUNDS: usize = 50;
    let (mut a, mut b) = Cluster::new("c1").pair().await;
    let (echo_to, feed, peer) = (a.name.clone(), a.endpoint.clone(), b.name.clone());
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let receiver = tokio::spawn(async move {
        while let Some(event) = b.events.next().await {
            if let Event::Frame { lane: Lane::Control, frame, .. } = event {
                b.endpoint.try_send(&echo_to, Lane::Control, &frame).unwrap();
            }
        }
    });
    let feeder = tokio::spawn(async move {
        while !*stopped.borrow() {
            // A full queue is intended: there must always be more bulk than the connection can
            // send.
            let _ = feed.try_send(&peer, Lane::Bulk, BULK);
            tokio::task::yield_now().await;
        }
    });
    let full = |counters: &transport::Counters| counters.lane(Lane::Bulk).full > 0;
    a.counted(full).await;
    let before = a.counters().lane(Lane::Bulk).bytes_out;
    for _ in 0..ROUNDS {
        a.endpoint.try_send(&node_name("n2"), Lane::Control, b"ping").unwrap();
        assert_eq!(a.frame().await.0, Lane::Control);
    }
    let passed = a.counters().lane(Lane::Bulk).bytes_out - before;
    stop.send(true).unwrap();
    feeder.await.unwrap();
    receiver.abort();
    // If control frames queued behind bulk, each round would wait for the whole bulk queue.
    let queue = Limits::default().lane_queue_bytes_max as u64;
    assert!(passed < queue / 2 * ROUNDS as u64, "{passed} bytes in {ROUNDS} rounds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_queue_returns_an_error_and_loses_no_accepted_frames() {
    let (a, mut b) = Cluster::new("c1").pair().await;
    let accepted = fill(&a, &b, Lane::Live);
    let counters = a.counters();
    assert!(counters.lane(Lane::Live).full > 0);
    let limits = Limits::default();
    let bound = limits.lane_queue_bytes_max + limits.lane_inbox_bytes_max + (1 << 20);
    assert!(accepted as usize * BULK.len() < bound, "{accepted} frames accepted");
    let large = Bytes::from(vec![0; limits.frame_bytes_max + 1]);
    assert_eq!(a.endpoint.try_send(&b.name, Lane::Live, &large), Err(SendError::TooLarge));
    for _ in 0..accepted {
        assert_eq!(b.frame().await, (Lane::Live, Bytes::from_static(BULK)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_frame_arrives() {
    let (a, mut b) = Cluster::new("c1").pair().await;
    let largest: Vec<u8> =
        (0..Limits::default().frame_bytes_max).map(|at| (at % 251) as u8).collect();
    let largest = Bytes::from(largest);
    for lane in Lane::ALL {
        a.send(&b, lane, largest.clone());
        assert!(b.frame().await == (lane, largest.clone()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_stop_delivers_all_that_was_accepted() {
    const FRAMES: u32 = 1000;
    let (mut a, mut b) = Cluster::new("c1").pair().await;
    for number in 0..FRAMES {
        for lane in Lane::ALL {
            a.send(&b, lane, Bytes::from(vec![number as u8; 500]));
        }
    }
    let stopping = a.endpoint.clone();
    let stop = tokio::spawn(async move { stopping.shutdown(TIME_LIMIT).await });
    for _ in 0..3 * FRAMES {
        b.frame().await;
    }
    assert_eq!(b.down().await, DownReason::PeerStopped);
    stop.await.unwrap();
    assert_eq!(a.events.next().await, None);
    assert_eq!(a.counters().frames_lost, 0);
    let refused = a.endpoint.try_send(&b.name, Lane::Live, b"late");
    assert_eq!(refused, Err(SendError::NotConnected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_stop_does_not_wait_longer_than_its_deadline() {
    let cluster = Cluster::new("c1");
    // `b` takes no events, so some frames cannot be delivered.
    let (a, b) = cluster.pair().await;
    let accepted = fill(&a, &b, Lane::Bulk);
    // The link counts its lost frames in the last part of this time, also on a busy machine.
    let stop = a.endpoint.shutdown(Duration::from_secs(3));
    tokio::time::timeout(TIME_LIMIT, stop).await.unwrap();
    let lost = a.counters().frames_lost;
    assert!(lost > 0 && lost < accepted, "{lost} of {accepted} lost");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_dials_during_a_graceful_stop_is_no_overload() {
    let cluster = Cluster::new("c1");
    let (a, b) = cluster.pair().await;
    let c = cluster.start("n3");
    let nowhere = transport::PeerAddress { address: crate::support::NOWHERE.to_owned(), ..c.at() };
    a.endpoint.set_peers(vec![b.at(), nowhere]);
    // `b` takes no events, so the stop lasts.
    fill(&a, &b, Lane::Bulk);
    let dial = async {
        c.knows(&[&a]);
        until(|| c.endpoint.status()[0].last_error.is_some()).await;
    };
    tokio::select! {
        biased;
        () = a.endpoint.shutdown(TIME_LIMIT) => panic!("the stop has not waited"),
        () = dial => assert_eq!(a.counters().refused(Refusal::Busy), 0),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_that_is_dropped_stops_and_frees_its_port() {
    let (a, mut b) = Cluster::new("c1").pair().await;
    let address = a.address();
    drop(a);
    assert_eq!(b.down().await, DownReason::PeerStopped);
    until(|| std::net::UdpSocket::bind(address).is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_endpoint_frees_its_port_although_a_handle_remains() {
    let (a, _b) = Cluster::new("c1").pair().await;
    a.endpoint.shutdown(TIME_LIMIT).await;
    until(|| std::net::UdpSocket::bind(a.address()).is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_is_disconnected_comes_back() {
    let (mut a, mut b) = Cluster::new("c1").pair().await;
    a.endpoint.disconnect(&b.name, "nonsense in a frame");
    assert_eq!(a.down().await, DownReason::Disconnected("nonsense in a frame".into()));
    let reason = b.down().await;
    assert!(reason.to_string().contains("nonsense in a frame"), "{reason}");
    both_up(&mut a, &mut b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_come_and_go_with_the_list() {
    let (mut a, mut b) = Cluster::new("c1").pair().await;
    a.knows(&[]);
    assert_eq!(a.down().await, DownReason::Removed);
    b.down().await;
    // `b` is now a stranger with a genuine certificate.
    a.counted(|counters| counters.refused(Refusal::UnknownName) > 0).await;
    let refused = a.endpoint.try_send(&b.name, Lane::Live, b"x");
    assert_eq!(refused, Err(SendError::NotConnected));
    a.knows(&[&b]);
    both_up(&mut a, &mut b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_link_is_replaced() {
    let cluster = Cluster::new("c1");
    let mut a = cluster
        .start_with("n1", |config| config.limits.connection_age_max = Duration::from_millis(50));
    let mut b = cluster.start("n2");
    introduce(&a, &b);
    for _ in 0..2 {
        both_up(&mut a, &mut b).await;
        assert_eq!(a.down().await, DownReason::Aged);
        assert_eq!(b.down().await, DownReason::Aged);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_are_validated_under_load() {
    let cluster = Cluster::new("c1");
    let mut a = cluster.start_with("n1", |config| config.limits.handshakes_before_retry = 0);
    let mut b = cluster.start("n2");
    // Only `b` can dial.
    a.cannot_reach(&b.name);
    b.knows(&[&a]);
    both_up(&mut a, &mut b).await;
    assert!(a.counters().retries >= 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ::1; `cargo x ci test` runs it"]
async fn ipv6_works_as_well() {
    let cluster = Cluster::new("c1");
    let start =
        |name| cluster.start_with(name, |config| config.listen = "[::1]:0".parse().unwrap());
    let (mut a, mut b) = (start("n1"), start("n2"));
    link(&mut a, &mut b).await;
    assert_frames_pass(&mut a, &mut b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_does_not_answer_is_named_with_its_address() {
    let a = Cluster::new("c1").start_with("n1", short_connect_timeout);
    let (_silent, address) = silent_socket();
    let expected = format!("no answer from n2 on UDP {address}");
    a.endpoint.set_peers(vec![PeerAddress { name: node_name("n2"), address: address.to_string() }]);
    until(|| a.endpoint.status()[0].last_error.as_ref() == Some(&expected)).await;
    assert!(!a.endpoint.status()[0].up);
}

#[tokio::test]
async fn a_port_in_use_is_named_with_the_remedy() {
    let cluster = Cluster::new("c1");
    let a = cluster.start("n1");
    let mut config = cluster.config("n2");
    config.listen = a.address();
    let error = Endpoint::start(config).unwrap_err().to_string();
    let address = a.address();
    assert!(error.contains(&address.to_string()) && error.contains("node.listen"), "{error}");
}

const BULK: &[u8] = &[5; 32 * 1024];

/// Sends until the queue stays full. Returns the number of accepted frames.
fn fill(from: &Node, to: &Node, lane: Lane) -> u64 {
    let mut accepted = 0;
    let mut refused_in_a_row = 0;
    while refused_in_a_row < 200 {
        match from.endpoint.try_send(&to.name, lane, BULK) {
            Ok(()) => (accepted, refused_in_a_row) = (accepted + 1, 0),
            Err(SendError::Full) => {
                refused_in_a_row += 1;
                std::thread::yield_now();
            }
            Err(error) => panic!("{error}"),
        }
    }
    accepted
}
