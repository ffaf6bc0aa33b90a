//! How sets and sorted sets store their elements. Each change sends the whole set of its record to
//! the other nodes, so a large key is spread over many small records.

use std::ops::Bound;

use session::Edit;

use crate::layout::record::MEMBERS;
use crate::limits::PART_BYTES;

/// A range of scores.
pub(crate) type Scores = (Bound<f64>, Bound<f64>);

/// The edits that insert these elements, in one list for each record.
pub(crate) fn parts<'a>(elements: impl IntoIterator<Item = &'a [u8]>) -> Vec<Vec<Edit>> {
    let mut parts: Vec<Vec<Edit>> = Vec::new();
    let mut bytes = 0;
    for element in elements {
        let edit = Edit::Insert(MEMBERS, element.into());
        bytes += edit.size_bytes();
        match parts.last_mut().filter(|_| bytes <= PART_BYTES) {
            Some(part) => part.push(edit),
            None => {
                bytes = edit.size_bytes();
                parts.push(vec![edit]);
            }
        }
    }
    parts
}

pub(crate) fn join(member: &[u8], score: f64) -> Vec<u8> {
    // The addition turns -0 into 0, which sort as equals.
    [member, &(score + 0.0).to_be_bytes()].concat()
}

pub(crate) fn split(element: &[u8]) -> (&[u8], f64) {
    let parts = element.split_last_chunk();
    parts.map_or((element, 0.0), |(member, score)| (member, f64::from_be_bytes(*score)))
}
