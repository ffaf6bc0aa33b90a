//! Operators, and the answers of nodes.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use transport::{
    Lane, Limits, OPERATOR_ANSWER_BYTES_MAX, OPERATOR_REQUEST_BYTES_MAX, Operator, OperatorError,
    RequestRejection,
};

use crate::support::operator::{
    HostileRequest, OPERATORS_MAX, REQUESTS_MAX, ann, ask, assert_answered, assert_one_line,
    connect, connected, hostile, next, node, node_with, why,
};
use crate::support::{Cluster, TIME_LIMIT, limits, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_asks_and_the_program_answers() {
    let (node, mut operators, operator) = connected().await;
    assert_eq!(operator.node(), &node.name);
    let longest = Bytes::from(vec![7; OPERATOR_REQUEST_BYTES_MAX]);
    let longest_answer = Bytes::from(vec![9; OPERATOR_ANSWER_BYTES_MAX]);
    for (request, answer) in [
        (Bytes::from("status"), Bytes::from("well")),
        (Bytes::new(), Bytes::new()),
        (longest, longest_answer),
    ] {
        let asked = ask(&operator, &mut operators, request.clone(), |got| {
            assert_eq!((got.operator.as_str(), &got.bytes), ("ann", &request));
            assert!(got.from.ip().is_loopback());
            answer.clone()
        });
        assert!(asked.await.unwrap() == answer);
    }
    node.counted(|counters| counters.operator_requests == 3).await;
    assert_eq!(node.counters().operator_requests_refused, 0);
    assert!(node.endpoint.status().is_empty(), "an operator is not a peer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_operator_gets_the_answer_to_its_request() {
    let cluster = Cluster::new("c1");
    let (node, mut operators) = node(&cluster);
    let identity = ann(&cluster);
    let program = tokio::spawn(async move {
        while let Some(request) = operators.next().await {
            let answer = request.bytes.clone();
            request.answer(answer);
        }
    });
    let mut asking = Vec::new();
    for number in 0..OPERATORS_MAX as u32 {
        let operator = connect(&node, &identity).await;
        asking.push(tokio::spawn(async move {
            for round in 0..20 {
                let text = |nth: u32| Bytes::from(format!("{number} {round} {nth}"));
                let (a, b, c) = tokio::join!(
                    operator.request(text(1)),
                    operator.request(text(2)),
                    operator.request(text(3)),
                );
                assert_eq!([a, b, c].map(Result::unwrap), [1, 2, 3].map(text));
            }
            operator.close().await;
        }));
    }
    for asking in asking {
        timeout(TIME_LIMIT, asking).await.unwrap().unwrap();
    }
    node.endpoint.shutdown(TIME_LIMIT).await;
    timeout(TIME_LIMIT, program).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_requests_per_operator_are_limited() {
    let (_node, mut operators, operator) = connected().await;
    let requests = async {
        tokio::join!(
            operator.request("1".into()),
            operator.request("2".into()),
            operator.request("3".into()),
        )
    };
    let program = async {
        let mut open = Vec::new();
        for _ in 0..REQUESTS_MAX {
            open.push(next(&mut operators).await);
        }
        let more = timeout(Duration::from_millis(50), operators.next()).await;
        assert!(more.is_err(), "the request limit was exceeded");
        open.remove(0).answer("first".into());
        open.push(next(&mut operators).await);
        for request in open {
            request.answer("later".into());
        }
    };
    let ((a, b, c), ()) = tokio::join!(requests, program);
    assert_eq!([a, b, c].into_iter().filter(Result::is_ok).count(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_refused_if_the_program_takes_none() {
    let cluster = Cluster::new("c1");
    let node = cluster.start("n1");
    let operator = connect(&node, &ann(&cluster)).await;
    assert_eq!(why(operator.request("status".into()).await), RequestRejection::NoHandler);
    let mut operators = node.endpoint.operators().unwrap();
    assert!(node.endpoint.operators().is_none(), "the receiver can be taken only once");
    assert_answered(&operator, &mut operators).await;
    drop(operators);
    assert_eq!(why(operator.request("status".into()).await), RequestRejection::NoHandler);
    node.counted(|counters| counters.operator_requests_refused == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_the_program_drops_is_refused() {
    let (_node, mut operators, operator) = connected().await;
    let dropping = async { drop(next(&mut operators).await) };
    let (outcome, ()) = tokio::join!(operator.request("rm".into()), dropping);
    assert_eq!(why(outcome), RequestRejection::Dropped);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_not_answered_in_time_fails() {
    let cluster = Cluster::new("c1");
    let short = |limits: &mut Limits| limits.operator_deadline = Duration::from_secs(1);
    let (node, mut operators) = node_with(&cluster, short);
    let operator = connect(&node, &ann(&cluster)).await;
    let (outcome, late) = tokio::join!(operator.request("slow".into()), next(&mut operators));
    assert_eq!(why(outcome), RequestRejection::Late);
    late.answer("too late".into());
    node.counted(|counters| counters.operator_requests_refused == 1).await;
    // A request that is never completed has the same deadline.
    let held = hostile(&cluster, &node).await;
    let mut part = HostileRequest::open(&held, &[0, 0, 0, 9, b'p']).await;
    assert_eq!(part.outcome().await, Err(Some(RequestRejection::Late)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_wait_for_the_program_are_bounded() {
    let cluster = Cluster::new("c1");
    let short = |limits: &mut Limits| limits.operator_deadline = Duration::from_millis(20);
    let (node, operators) = node_with(&cluster, short);
    let operator = connect(&node, &ann(&cluster)).await;
    // The program calls `operators` but takes no request, so abandoned requests stay in the queue.
    let mut abandoned = 0;
    let last = loop {
        let outcome = why(operator.request("wait".into()).await);
        if outcome != RequestRejection::Late {
            break outcome;
        }
        abandoned += 1;
    };
    assert_eq!(last, RequestRejection::Busy);
    assert!(abandoned >= OPERATORS_MAX * REQUESTS_MAX, "{abandoned}");
    drop(operators);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_long_requests_and_answers_are_not_sent() {
    let (_node, mut operators, operator) = connected().await;
    let long = Bytes::from(vec![0; OPERATOR_REQUEST_BYTES_MAX + 1]);
    let error = operator.request(long).await.unwrap_err();
    assert_one_line(&error, &OPERATOR_REQUEST_BYTES_MAX.to_string());
    assert!(matches!(error, OperatorError::TooLong { .. }));
    let long = Bytes::from(vec![0; OPERATOR_ANSWER_BYTES_MAX + 1]);
    let outcome = ask(&operator, &mut operators, "all".into(), |_| long).await;
    assert_eq!(why(outcome), RequestRejection::AnswerTooLong);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_request_releases_its_slot() {
    let (_node, mut operators, operator) = connected().await;
    for _ in 0..5 * REQUESTS_MAX {
        let request = tokio::select! {
            outcome = operator.request("never mind".into()) => panic!("{outcome:?}"),
            request = next(&mut operators) => request,
        };
        request.answer("nobody hears it".into());
    }
    assert_answered(&operator, &mut operators).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_who_does_not_read_the_answer_is_not_waited_for() {
    let cluster = Cluster::new("c1");
    let short = |limits: &mut Limits| limits.operator_deadline = Duration::from_secs(1);
    let (node, mut operators) = node_with(&cluster, short);
    let connection = hostile(&cluster, &node).await;
    // Exceeds the flow control window, so that the node cannot send all of it.
    let longest = Bytes::from(vec![9; OPERATOR_ANSWER_BYTES_MAX]);
    let mut unread = HostileRequest::open(&connection, b"\0\0\0\0").await;
    unread.stream.finish();
    next(&mut operators).await.answer(longest);
    node.counted(|counters| counters.operator_requests_refused == 1).await;
    assert_eq!(unread.outcome().await, Err(Some(RequestRejection::Late)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_enforces_its_own_deadline() {
    let cluster = Cluster::new("c1");
    // The program never takes a request.
    let (node, _operators) = node(&cluster);
    // Long enough for the request to arrive on a busy machine.
    let short_timeout = Limits { operator_deadline: Duration::from_secs(1), ..limits() };
    let operator =
        Operator::connect(&ann(&cluster), &node.at().address, &short_timeout).await.unwrap();
    let outcome = timeout(TIME_LIMIT, operator.request("status".into())).await.unwrap();
    assert_eq!(why(outcome), RequestRejection::Late);
    node.counted(|counters| counters.operator_requests_refused == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_connects_to_the_resolved_address_that_answers() {
    let cluster = Cluster::new("c1");
    let (node, mut operators) = node(&cluster);
    let address = format!("localhost:{}", node.address().port());
    let operator = Operator::connect(&ann(&cluster), &address, &limits()).await.unwrap();
    assert_answered(&operator, &mut operators).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_flushes_its_answers() {
    let (node, mut operators, operator) = connected().await;
    let large = Bytes::from(vec![3; OPERATOR_ANSWER_BYTES_MAX]);
    let stopping = async {
        let (first, second) = (next(&mut operators).await, next(&mut operators).await);
        let [stop, other] = if first.bytes == "stop" { [first, second] } else { [second, first] };
        stop.answer(large.clone());
        node.endpoint.shutdown(TIME_LIMIT).await;
        drop(other);
        assert!(operators.next().await.is_none());
    };
    let requests =
        async { tokio::join!(operator.request("stop".into()), operator.request("wait".into())) };
    let ((answered, other), ()) = tokio::join!(requests, stopping);
    assert!(answered.unwrap() == large);
    assert_eq!(why(other), RequestRejection::Interrupted);
    let error = operator.request("more".into()).await.unwrap_err();
    assert_one_line(&error, "the connection to n1 has ended: it was stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_outcome_of_a_request_is_unknown_if_the_node_fails() {
    let (node, mut operators, operator) = connected().await;
    let failing = async {
        let request = next(&mut operators).await;
        drop(node);
        request
    };
    let (outcome, _request) = tokio::join!(operator.request("drain".into()), failing);
    let error = outcome.unwrap_err();
    assert_one_line(&error, "check whether the request took effect");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_do_not_disturb_links() {
    let cluster = Cluster::new("c1");
    let (a, mut b) = cluster.pair().await;
    let mut operators = a.endpoint.operators().unwrap();
    let operator = connect(&a, &ann(&cluster)).await;
    for _ in 0..20 {
        a.send(&b, Lane::Live, "frame");
        assert_answered(&operator, &mut operators).await;
        assert_eq!(b.frame().await.1, "frame");
    }
    operator.close().await;
    until(|| a.endpoint.status()[0].up).await;
    assert_eq!(a.counters().links_down, 0);
}
