//! Names from earlier releases, which programs and dashboards may still use.

use serde_json::Value;

use crate::{AckReport, AttributeKind, AttributeName, Status, UserName};

/// The former name of [`UserName`].
#[deprecated(note = "renamed to `UserName`")]
pub type User = UserName;

/// The former name of [`AttributeName`].
#[deprecated(note = "renamed to `AttributeName`")]
pub type Name = AttributeName;

/// The former name of [`AttributeKind`].
#[deprecated(note = "renamed to `AttributeKind`")]
pub type Kind = AttributeKind;

/// The former name of [`AckReport`].
#[deprecated(note = "renamed to `AckReport`")]
pub type Report = AckReport;

/// Fields of the status: the JSON pointer of an object or of a list of objects, the current name,
/// and the former name.
const FIELDS: [(&str, &str, &str); 8] = [
    ("", "incarnation", "inc"),
    ("/members", "incarnation", "inc"),
    ("/peers", "incarnation", "inc"),
    ("", "raft_problem", "raft_trouble"),
    ("/counters", "tombstones_sent_back", "tombs_pushed"),
    ("/counters", "fetches", "loads"),
    ("/meters", "messages_dropped", "letters_dropped"),
    ("/meters", "cluster_snapshots_refused", "charts_refused"),
];

impl Status {
    /// The status as `replica-node` reports it: renamed fields appear under both names.
    #[doc(hidden)]
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut status = serde_json::to_value(self).expect("all map keys are strings");
        for (pointer, current, former) in FIELDS {
            let copy = |object: &mut Value| object[former] = object[current].clone();
            match status.pointer_mut(pointer) {
                Some(Value::Array(objects)) => objects.iter_mut().for_each(copy),
                Some(object) => copy(object),
                None => {}
            }
        }
        status
    }
}
