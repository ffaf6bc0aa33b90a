//! Rule overflow-registers (A6): wherever a register is stored, a value that was replaced or removed
//! never shows again.

use session::{AttributeKind, AttributeName, Edit, Session, SessionKey, Timestamp, VersionVector};

use crate::Violation;
use crate::client::{Purpose, Request};
use crate::coverage::CoveragePoint;
use crate::simulation::Simulation;

/// Each answer is checked against this many of the latest writes. A hot session has thousands.
const REPLACED_CHECKED: usize = 8;

impl Simulation {
    /// Records the writes of registers that a request has undone by its commit at `version`.
    pub(super) fn note_replaced(
        &mut self,
        key: SessionKey,
        request: &Request,
        version: &VersionVector,
    ) {
        let (Purpose::Edit(edits), Some(opened)) = (&request.purpose, &request.opened) else {
            return;
        };
        let record = self.oracle.records.entry(key).or_default();
        for edit in edits.iter().filter(|it| matches!(it, Edit::SetRegister(..) | Edit::Remove(_)))
        {
            let name = edit.name();
            // After a loss, the executor may have lacked a write that the request saw.
            if let Some(write) = last_write(opened, name).filter(|write| version.covers(*write)) {
                record.replaced.push((name.clone(), write, version.clone()));
                let is_in_overflow = !opened.attributes.contains_key(name);
                self.coverage.hit_if(is_in_overflow, CoveragePoint::OverflowReplaced);
            }
        }
    }

    pub(super) fn check_stays_replaced(
        &self,
        host: usize,
        key: SessionKey,
        session: &Session,
    ) -> Result<(), Violation> {
        let Some(record) = self.oracle.records.get(&key) else { return Ok(()) };
        for (name, write, version) in record.replaced.iter().rev().take(REPLACED_CHECKED) {
            if session.version.covers_all(version) && last_write(session, name) == Some(*write) {
                let detail = format!("serves a replaced value of {name:?} in {key:?}");
                return Err(Violation::by(host, "A6", detail));
            }
        }
        Ok(())
    }
}

/// The write that the register with this name shows; `None` if there is no such register.
fn last_write(session: &Session, name: &AttributeName) -> Option<Timestamp> {
    session.attribute(name).filter(|it| it.content.kind() == AttributeKind::Register)?.since
}
