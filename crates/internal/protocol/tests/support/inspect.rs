//! Inspecting the nodes.

use protocol::{Envelope, Message, Node, StateRef};
use session::{Incarnation, Session, SessionKey, Time, VersionVector};

use super::{Net, name};

impl Net {
    pub(crate) fn node(&self, host: usize) -> &Node {
        self.hosts[host].node.as_ref().expect("the node is running")
    }

    /// For input that the other parts of the process would not give.
    pub(crate) fn node_mut(&mut self, host: usize) -> &mut Node {
        self.hosts[host].node.as_mut().expect("the node is running")
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.hosts.iter().filter_map(|host| host.node.as_ref())
    }

    pub(crate) fn runs(&self, host: usize) -> bool {
        self.hosts[host].node.is_some()
    }

    pub(crate) fn incarnation(&self, host: usize) -> Incarnation {
        self.node(host).incarnation()
    }

    /// The time on a node's clock.
    pub(crate) fn time(&self, host: usize) -> Time {
        self.now.plus(self.hosts[host].ahead_ms)
    }

    pub(crate) fn session(&self, host: usize, key: SessionKey) -> Option<&Session> {
        self.node(host).store().session(key)
    }

    pub(crate) fn version(&self, host: usize, key: SessionKey) -> VersionVector {
        self.node(host).store().version(key)
    }

    /// The value of a register; empty if there is none.
    pub(crate) fn register(&self, host: usize, key: SessionKey, text: &str) -> String {
        match self.session(host, key).map(|session| session.content(&name(text))) {
            Some(session::AttributeValue::Register(value)) => {
                String::from_utf8(value.bytes().to_vec()).expect("text")
            }
            _ => String::new(),
        }
    }

    pub(crate) fn counter(&self, host: usize, key: SessionKey, text: &str) -> i64 {
        match self.session(host, key).map(|session| session.content(&name(text))) {
            Some(session::AttributeValue::Counter(counter)) => counter.value(),
            _ => 0,
        }
    }

    pub(crate) fn has_ended(&self, host: usize, key: SessionKey) -> bool {
        matches!(self.node(host).store().get(key), Some(StateRef::Ended(_)))
    }

    /// True if all nodes hold the same, and no outbox has anything left.
    pub(crate) fn has_converged(&self) -> bool {
        let mut roots = self.nodes().map(|node| node.store().root());
        let first = roots.next();
        roots.all(|root| Some(root) == first) && self.nodes().all(Node::is_drained)
    }

    /// The number of the first logged request that `number_of` recognises. Waits until there is one.
    pub(crate) fn await_request(&mut self, number_of: impl Fn(&Envelope) -> Option<u64>) -> u64 {
        self.run_until("the request is sent", |net| net.log.iter().any(|e| number_of(e).is_some()));
        self.log.iter().find_map(number_of).expect("a logged request")
    }

    /// Number of logged messages that match.
    pub(crate) fn count(&self, matching: impl Fn(&Envelope) -> bool) -> usize {
        self.log.iter().filter(|envelope| matching(envelope)).count()
    }
}

pub(crate) fn is_deltas(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Deltas(_))
}

pub(crate) fn is_forward(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Forward { .. })
}

/// True if the message spreads writes without a request that asks for them.
pub(crate) fn is_replication(envelope: &Envelope) -> bool {
    is_deltas(envelope) || is_repair(envelope)
}

/// True unless a request waits for the message.
pub(crate) fn is_repair(envelope: &Envelope) -> bool {
    !matches!(
        envelope.message,
        Message::Deltas(_)
            | Message::Ack { .. }
            | Message::Fetch { .. }
            | Message::Fetched { .. }
            | Message::FetchRange { .. }
            | Message::FetchedRange { .. }
            | Message::Forward { .. }
            | Message::Forwarded { .. }
            | Message::Confirm { .. }
            | Message::Confirmed { .. }
    )
}
