//! Turns the value of a key back into edits, for a new name or for lasting records.

use session::Edit;

use crate::error::Result;
use crate::layout::elements;
use crate::layout::record::{self, VALUE};
use crate::limits::FIELDS_AT_ONCE;
use crate::meaning::entry::Entry;
use crate::types::Kind;

/// The edits that put the value of a key into new records: one list for each.
pub(crate) fn copy(entry: &Entry, kind: Kind) -> Result<Vec<Vec<Edit>>> {
    Ok(match kind {
        Kind::String => {
            vec![vec![Edit::SetRegister(VALUE, entry.string()?.unwrap_or_default().into())]]
        }
        Kind::Set | Kind::SortedSet => elements::parts(entry.elements()),
        Kind::Hash => {
            let registers = entry.registers()?;
            let fields = registers.iter().filter_map(|(name, it)| record::read_field(name, it));
            let edits: Vec<Edit> = fields.map(|it| record::write_field(it.0, it.1)).collect();
            // A copy has no counters, so four times as many fields fit into one commit.
            edits.chunks(4 * FIELDS_AT_ONCE).map(<[Edit]>::to_vec).collect()
        }
    })
}
