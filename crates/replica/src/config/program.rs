//! The kind of program that runs a node. It decides whose sessions the node serves (decision 040).

use super::Config;

/// The kind of program that runs a node. No key of the configuration sets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Program {
    /// An application that embeds the library. It accepts no session that a `PlainNode` has written.
    #[default]
    Application,
    /// `replica-node` with its example service, which has no password, and without `app.contract`.
    /// It marks the sessions that it writes, and stops serving once it hears of an `Application`.
    PlainNode,
    /// `replica-node` with its example service and `app.contract`.
    OtherNode,
    /// `replica-node` without its example service, such as a sidecar with only the Redis port.
    NodeWithoutVisitors,
}

impl Config {
    /// For `replica-node`, before it starts its node.
    #[doc(hidden)]
    #[must_use]
    pub fn for_program(self, program: Program) -> Self {
        Self { program, ..self }
    }

    /// The kind of program that runs this node.
    #[doc(hidden)]
    #[must_use]
    pub const fn program(&self) -> Program {
        self.program
    }

    /// True for a `replica-node` that has a Redis port or no visitors. No handler blocks its threads.
    pub(crate) fn is_sidecar(&self) -> bool {
        match self.program {
            Program::Application => false,
            Program::PlainNode | Program::OtherNode => self.resp().listen.is_some(),
            Program::NodeWithoutVisitors => true,
        }
    }
}
