//! Keeps the sessions of `replica-node`'s example service out of applications (decision 040).
//!
//! That service signs anybody in, and writes any attribute. Its sessions cannot have a namespace,
//! because those of earlier releases have none.

use session::reserved::EXAMPLE;
use session::{AttributeMap, AttributeName, Edit};

use crate::config::Program;
use crate::session::repository::Repository;

impl Repository {
    /// True if this application may open a session or refresh token with these attributes.
    pub(in crate::session) fn may_open(&self, attributes: &AttributeMap) -> bool {
        if self.config.program() == Program::Application && is_marked(attributes) {
            return false;
        }
        self.namespace.has(attributes)
    }

    /// The mark that this node must add when it writes a session with these attributes.
    pub(in crate::session) fn missing_example_mark(
        &self,
        attributes: &AttributeMap,
    ) -> Option<Edit> {
        if self.config.program() != Program::PlainNode || is_marked(attributes) {
            return None;
        }
        Some(Edit::SetRegister(AttributeName::from_static(EXAMPLE), Vec::new().into()))
    }

    /// The marks in the first commit of a new session or refresh token.
    pub(in crate::session) fn origin_marks(&self) -> Vec<Edit> {
        let mut marks = Vec::from_iter(self.namespace.mark());
        marks.extend(self.missing_example_mark(&AttributeMap::default()));
        marks
    }
}

fn is_marked(attributes: &AttributeMap) -> bool {
    attributes.register(EXAMPLE).is_some()
}
