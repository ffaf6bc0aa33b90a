//! Refused operators, and hostile bytes on their connections: P9.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use transport::issue::{CertAndKey, Validity};
use transport::{
    Limits, OPERATOR_ANSWER_BYTES_MAX, OPERATOR_REQUEST_BYTES_MAX, Operator, OperatorError,
    OperatorIdentity, Refusal, RequestRejection,
};

use crate::support::operator::{
    HostileRequest, OPERATORS_MAX, PROTOCOL, ann, assert_answered, assert_one_line, connect,
    connect_error, hostile, next, node, node_with,
};
use crate::support::server::HostileServer;
use crate::support::{Cluster, LANES, TIME_LIMIT, limits, node_name, past, replace, silent_socket};

/// The first message of a node to an accepted operator.
const WELCOME: Bytes = Bytes::from_static(&[1]);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_slots_are_limited_and_released_on_disconnect() {
    let cluster = Cluster::new("c1");
    let (node, mut operators) = node(&cluster);
    let identity = ann(&cluster);
    let mut connected = Vec::new();
    for _ in 0..OPERATORS_MAX {
        connected.push(connect(&node, &identity).await);
    }
    let address = node.at().address;
    let error = connect_error(&identity, &address, "n1 already serves 8 operators").await;
    assert!(matches!(error, OperatorError::Busy { .. }), "{error}");
    assert_eq!(node.counters().refused(Refusal::Busy), 1);
    for operator in connected.drain(..) {
        operator.close().await;
    }
    let operator = loop {
        match Operator::connect(&identity, &address, &limits()).await {
            Ok(operator) => break operator,
            Err(error) => assert!(matches!(error, OperatorError::Busy { .. }), "{error}"),
        }
    };
    assert_answered(&operator, &mut operators).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_node_is_not_reported_as_a_refused_certificate() {
    let cluster = Cluster::new("c1");
    let (node, _operators) = node_with(&cluster, |limits| limits.connections_max = 0);
    let expected = "too many concurrent connections";
    let error = connect_error(&ann(&cluster), &node.at().address, expected).await;
    assert!(matches!(error, OperatorError::Busy { .. }), "{error}");
}

#[tokio::test]
async fn an_idle_operator_is_disconnected() {
    let cluster = Cluster::new("c1");
    let idle = |limits: &mut Limits| limits.operator_idle_timeout = Duration::from_millis(50);
    let (node, _operators) = node_with(&cluster, idle);
    for _ in 0..OPERATORS_MAX + 1 {
        let idle = hostile(&cluster, &node).await;
        let text = timeout(TIME_LIMIT, idle.closed()).await.unwrap();
        assert!(text.contains("idle timeout"), "{text}");
    }
    assert_eq!(node.counters().refused(Refusal::Busy), 0);
}

#[tokio::test]
async fn hostile_bytes_are_refused() {
    let cluster = Cluster::new("c1");
    let (node, mut operators) = node(&cluster);
    let connection = hostile(&cluster, &node).await;
    let too_long = (OPERATOR_REQUEST_BYTES_MAX as u32 + 1).to_be_bytes();
    for (bytes, why) in [
        (&[][..], RequestRejection::Malformed),
        (&[0, 0, 0], RequestRejection::Malformed),
        // A truncated "drain n10" must not drain n1.
        (b"\0\0\0\x09drain n1", RequestRejection::Malformed),
        (b"\0\0\0\x02okmore", RequestRejection::Malformed),
        (&too_long, RequestRejection::TooLong),
        (&[0xff; 2000], RequestRejection::TooLong),
    ] {
        let mut request = HostileRequest::open(&connection, bytes).await;
        request.stream.finish();
        assert_eq!(request.outcome().await, Err(Some(why)), "{bytes:?}");
    }
    // A request that arrives byte by byte is still valid.
    let mut request = HostileRequest::open(&connection, &[]).await;
    for byte in *b"\0\0\0\x02ok" {
        request.stream.send(&[byte]).await.unwrap();
    }
    request.stream.finish();
    let got = next(&mut operators).await;
    assert_eq!(got.bytes, "ok");
    got.answer("yes".into());
    assert_eq!(request.outcome().await.unwrap(), b"\0\0\0\x03yes");
    // Operators cannot use the lanes.
    let _stream = connection.open(&[1; 100]).await.unwrap();
    assert!(connection.closed().await.contains("unexpected stream"));
    assert!(node.endpoint.status().is_empty());
    connect(&node, &ann(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_operators_of_this_cluster_are_accepted() {
    let cluster = Cluster::new("c1");
    let (node, _operators) = node(&cluster);
    let (ca, name, day) = (&cluster.ca, node_name("ann"), Validity::days(1));
    let forge = |dns_name: &str| ca.forge(&[dns_name], day).unwrap();
    let cases: [(Option<CertAndKey>, Refusal); 8] = [
        (None, Refusal::NoCertificate),
        (Some(Cluster::new("c1").ca.operator(&name, day).unwrap()), Refusal::OtherAuthority),
        (Some(forge("ann.operator.c2.replica.internal")), Refusal::OtherCluster),
        (Some(ca.operator(&name, past()).unwrap()), Refusal::OutsideValidity),
        (Some(ca.node(&node_name("n2"), day).unwrap()), Refusal::NotAnOperator),
        (Some(ca.node(&node_name("n1"), day).unwrap()), Refusal::NotAnOperator),
        (Some(forge("c1.replica.internal")), Refusal::NotAnOperator),
        (Some(forge("*.operator.c1.replica.internal")), Refusal::NotAnOperator),
    ];
    for (credentials, why) in cases {
        node.assert_refuses(PROTOCOL, credentials.as_ref(), why).await;
    }
    assert_eq!(node.counters().operator_requests_refused, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_is_neither_peer_nor_stranger() {
    let cluster = Cluster::new("c1");
    let node = cluster.start_with("n1", |config| config.strangers_max = 8);
    // Not even with the name of a peer.
    let ann = cluster.ca.operator(&node_name("n2"), Validity::days(1)).unwrap();
    node.assert_refuses(LANES, Some(&ann), Refusal::NotANode).await;
    node.cannot_reach("n2");
    node.assert_refuses(LANES, Some(&ann), Refusal::NotANode).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_is_told_why_the_certificate_is_refused() {
    let (cluster, other) = (Cluster::new("c1"), Cluster::new("c1"));
    let (node, _operators) = node(&cluster);
    let address = node.at().address;
    // The operator trusts both authorities, the node only one.
    let issued = other.ca.operator(&node_name("ann"), Validity::days(1)).unwrap();
    let paths = other.write("ann", &issued);
    let both = [cluster.ca.files(), other.ca.files()].map(|files| files.cert_pem.clone());
    replace(&paths.ca, &both.concat());
    let identity = OperatorIdentity::load(&paths, cluster.ca.cluster()).unwrap();
    let expected =
        format!("{address} refuses this certificate: it was issued by another authority");
    let error = connect_error(&identity, &address, &expected).await;
    assert!(matches!(error, OperatorError::Refused { .. }), "{error}");
    // The node's own authority is accepted, also if another tool has issued the certificate.
    let forged = cluster.ca.forge(&["ann.operator.c1.replica.internal"], Validity::days(1));
    let paths = cluster.write("bob", &forged.unwrap());
    let identity = OperatorIdentity::load(&paths, cluster.ca.cluster()).unwrap();
    connect(&node, &identity).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_gets_an_error_if_no_node_answers() {
    let cluster = Cluster::new("c1");
    let identity = ann(&cluster);
    let (_silent, address) = silent_socket();
    let address = address.to_string();
    let short_timeout = Limits { connect_timeout: Duration::from_millis(100), ..limits() };
    let error = Operator::connect(&identity, &address, &short_timeout).await.unwrap_err();
    assert_one_line(&error, &format!("no answer from {address} on UDP: "));
    assert!(matches!(error, OperatorError::NoAnswer { .. }), "{error}");

    for nonsense in ["nonsense", "127.0.0.1", "a b:1", ""] {
        let error = connect_error(&identity, nonsense, nonsense).await;
        assert!(matches!(error, OperatorError::Resolve { .. }), "{error}");
    }

    let stranger = Cluster::new("c1").start("n1");
    let address = stranger.at().address;
    let error = connect_error(&identity, &address, &address).await;
    assert!(matches!(error, OperatorError::NotANode { .. }), "{error}");

    for (dns_name, refusal) in [
        ("n1.c2.replica.internal", Refusal::OtherCluster),
        ("bob.operator.c1.replica.internal", Refusal::NotANode),
    ] {
        let forged = cluster.ca.forge(&[dns_name], Validity::days(1)).unwrap();
        let server = HostileServer::answering(&forged, WELCOME, Bytes::new()).unwrap();
        let address = server.local_addr().unwrap().to_string();
        let error = connect_error(&identity, &address, &address).await;
        assert!(
            matches!(error, OperatorError::NotANode { refusal: found, .. } if found == refusal),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_rejects_malformed_messages_from_a_node() {
    let cluster = Cluster::new("c1");
    let identity = ann(&cluster);
    let n1 = cluster.certificate("n1");
    let server = |welcome, answer| HostileServer::answering(&n1, welcome, answer).unwrap();
    let address = |server: &HostileServer| server.local_addr().unwrap().to_string();

    let unwelcome = server(Bytes::from("?"), Bytes::new());
    let error =
        connect_error(&identity, &address(&unwelcome), "its first message was invalid").await;
    assert!(matches!(error, OperatorError::NotANode { .. }), "{error}");

    let too_long = (OPERATOR_ANSWER_BYTES_MAX as u32 + 1).to_be_bytes();
    for answer in [&[][..], &[0, 0], b"\0\0\0\x05cut", b"\0\0\0\x01more", &too_long] {
        let server = server(WELCOME, Bytes::copy_from_slice(answer));
        let operator = Operator::connect(&identity, &address(&server), &limits()).await.unwrap();
        let error = operator.request("status".into()).await.unwrap_err();
        assert_one_line(&error, "cannot parse the answer from n1");
        assert!(matches!(error, OperatorError::Malformed { .. }), "{error}");
    }
}
