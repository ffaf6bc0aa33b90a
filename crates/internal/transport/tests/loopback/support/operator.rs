//! Operators, and a node whose program answers them.

use bytes::Bytes;
use quinn::{ReadError, ReadToEndError, RecvStream};
use tokio::time::timeout;
use transport::hostile::{HostileConnection, HostileStream};
use transport::issue::Validity;
use transport::{
    Limits, OPERATOR_ANSWER_BYTES_MAX, Operator, OperatorError, OperatorIdentity, OperatorRequest,
    Operators, RequestRejection,
};

use super::{Cluster, Node, TIME_LIMIT, limits, node_name};

/// The application protocol of operators.
pub const PROTOCOL: &[u8] = b"replica-operators/1";

/// Maximum number of concurrent operator connections.
pub const OPERATORS_MAX: usize = 8;

/// Maximum number of concurrent requests per connection.
pub const REQUESTS_MAX: usize = 2;

/// The length that precedes each request and answer.
const HEADER_BYTES: usize = 4;

pub fn ann(cluster: &Cluster) -> OperatorIdentity {
    let issued = cluster.ca.operator(&node_name("ann"), Validity::days(1)).unwrap();
    OperatorIdentity::load(&cluster.write("ann", &issued), cluster.ca.cluster()).unwrap()
}

/// A node whose program accepts requests.
pub fn node(cluster: &Cluster) -> (Node, Operators) {
    node_with(cluster, |_| {})
}

pub fn node_with(cluster: &Cluster, set: impl FnOnce(&mut Limits)) -> (Node, Operators) {
    let node = cluster.start_with("n1", |config| set(&mut config.limits));
    let operators = node.endpoint.operators().unwrap();
    (node, operators)
}

/// A node whose program accepts requests, and a connected operator.
pub async fn connected() -> (Node, Operators, Operator) {
    let cluster = Cluster::new("c1");
    let (node, operators) = node(&cluster);
    let operator = connect(&node, &ann(&cluster)).await;
    (node, operators, operator)
}

pub async fn connect(node: &Node, identity: &OperatorIdentity) -> Operator {
    let address = node.at().address;
    let limits = limits();
    let connect = Operator::connect(identity, &address, &limits);
    timeout(TIME_LIMIT, connect).await.expect("no connection").unwrap()
}

/// The connection of an operator who breaks the rules.
pub async fn hostile(cluster: &Cluster, node: &Node) -> HostileConnection {
    let bob = cluster.ca.operator(&node_name("bob"), Validity::days(1)).unwrap();
    HostileConnection::connect_with(node.address(), Some(&bob), PROTOCOL).await.unwrap()
}

pub async fn next(operators: &mut Operators) -> OperatorRequest {
    timeout(TIME_LIMIT, operators.next()).await.expect("no request").expect("stopped")
}

/// Sends a request, and answers it with the result of `answer`.
pub async fn ask(
    operator: &Operator,
    operators: &mut Operators,
    request: Bytes,
    answer: impl FnOnce(&OperatorRequest) -> Bytes,
) -> Result<Bytes, OperatorError> {
    let answering = async {
        let request = next(operators).await;
        let answer = answer(&request);
        request.answer(answer);
    };
    tokio::join!(operator.request(request), answering).0
}

/// Checks that a request arrives and is answered.
pub async fn assert_answered(operator: &Operator, operators: &mut Operators) {
    let answer = ask(operator, operators, "status".into(), |_| "well".into()).await;
    assert_eq!(answer.unwrap(), "well");
}

/// Expects that the connection fails, with this text in a one-line error.
pub async fn connect_error(
    identity: &OperatorIdentity,
    address: &str,
    expected: &str,
) -> OperatorError {
    let limits = limits();
    let connect = Operator::connect(identity, address, &limits);
    let error = timeout(TIME_LIMIT, connect).await.expect("connecting timed out").unwrap_err();
    assert_one_line(&error, expected);
    error
}

pub fn assert_one_line(error: &OperatorError, expected: &str) {
    let text = error.to_string();
    assert!(text.contains(expected) && !text.contains('\n'), "{text}");
    let remedy = text.split_once(';').or_else(|| text.split_once(": start"));
    assert!(remedy.is_some_and(|(_, remedy)| !remedy.is_empty()), "no remedy: {text}");
}

pub fn why(outcome: Result<Bytes, OperatorError>) -> RequestRejection {
    let error = outcome.expect_err("it must not be answered");
    assert_one_line(&error, "the request to n1 failed");
    let OperatorError::Unanswered { why, .. } = error else {
        panic!("{error}");
    };
    why
}

/// A request stream with arbitrary content.
#[derive(Debug)]
pub struct HostileRequest {
    /// The stream to the node.
    pub stream: HostileStream,
    answer: RecvStream,
}

impl HostileRequest {
    /// Opens a stream like an operator's request, once the node allows it, and sends any bytes.
    pub async fn open(client: &HostileConnection, bytes: &[u8]) -> Self {
        let (mut send, answer) = client.connection.open_bi().await.unwrap();
        send.write_all(bytes).await.unwrap();
        Self { stream: HostileStream(send), answer }
    }

    /// Reads the response until the stream ends, or returns the reason for its absence.
    pub async fn outcome(&mut self) -> Result<Vec<u8>, Option<RequestRejection>> {
        let bytes_max = OPERATOR_ANSWER_BYTES_MAX + HEADER_BYTES;
        self.answer.read_to_end(bytes_max).await.map_err(|error| match error {
            ReadToEndError::Read(ReadError::Reset(code)) => RequestRejection::of(code),
            ReadToEndError::Read(_) | ReadToEndError::TooLong => None,
        })
    }
}
