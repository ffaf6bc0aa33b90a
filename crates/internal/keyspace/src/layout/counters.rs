//! How a record stores additions. A string or a field is a register, in which the last write wins.
//! Additions since that write go to counters beside the register, so those of all nodes count.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use session::{AttributeKind, AttributeName, AttributeValue, Edit};
use sha2::{Digest as _, Sha256};

use crate::host::sessions::RecordData;
use crate::layout::number::{Number, UNITS};
use crate::layout::record::{self, Record, VALUE};

/// The first counter of a string. Every addition writes the first counter.
const OF_STRING: AttributeName = AttributeName::from_static("n0v");

/// The names of the counters of a register, one for each of the [`UNITS`].
fn counters_of(register: &AttributeName) -> [AttributeName; UNITS.len()] {
    if *register == VALUE {
        return [OF_STRING, AttributeName::from_static("n1v"), AttributeName::from_static("n2v")];
    }
    std::array::from_fn(|index| {
        let register = register.as_str();
        AttributeName::new(format!("n{index}{register}")).unwrap_or_else(|_| {
            let hash = URL_SAFE_NO_PAD.encode(Sha256::digest(register));
            AttributeName::new(format!("n{index}#{hash}")).expect("it is short")
        })
    })
}

/// True if something was added to the string in a record.
pub(crate) fn is_in_string(data: &RecordData) -> bool {
    data.attributes.get(&OF_STRING).is_some_and(|it| it.content.kind() == AttributeKind::Counter)
}

/// The edits that add to a register of `record`, or of a new record. `None` if a counter cannot
/// hold the sum.
pub(crate) fn add(
    record: Option<&Record>,
    register: &AttributeName,
    amount: Number,
) -> Option<Vec<Edit>> {
    let mut edits = Vec::new();
    for (name, amount) in counters_of(register).into_iter().zip(amount.to_counters()?) {
        if let Some(AttributeValue::Counter(held)) = record.map(|it| it.data.content(&name)) {
            held.value().checked_add(amount)?;
            // A draft does not know which writer is going to store the amount.
            let mut totals = held.iter().map(|(_, it)| if amount < 0 { it.minus } else { it.plus });
            totals.try_fold(amount.unsigned_abs(), u64::checked_add)?;
        }
        if amount != 0 || edits.is_empty() {
            edits.push(Edit::Add(name, amount));
        }
    }
    Some(edits)
}

/// The counters of some records, each summed over these records.
#[derive(Default)]
pub(crate) struct Counters(BTreeMap<AttributeName, Vec<i64>>);

impl Counters {
    /// The counters of the records of a key. It skips each predecessor, because the value of its
    /// successor includes its counters.
    pub(crate) fn of_key(records: &[Record]) -> Self {
        let is_continued = |it: &Record| {
            records.iter().any(|other| record::predecessor(&other.data) == Some(it.id))
        };
        Self::of(records.iter().filter(|it| !is_continued(it)))
    }

    pub(crate) fn of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut counters = Self::default();
        for record in records {
            for (name, counter) in record.data.attributes.counters() {
                counters.0.entry(name).or_default().push(counter.value());
            }
        }
        counters
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the counters of a register to `written`, its last written value if it has one. `None`
    /// if `written` still is the value: nothing was added, or a concurrent write has stored no
    /// number.
    pub(crate) fn sum(&self, register: &AttributeName, written: Option<&[u8]>) -> Option<Vec<u8>> {
        let counters = counters_of(register).map(|name| self.0.get(&name));
        // Every addition writes the first counter.
        let [Some(_), ..] = counters else { return None };
        let mut sum = written.map_or_else(|| Some(Number::default()), Number::parse)?;
        for (counts, unit) in counters.into_iter().zip(UNITS) {
            for count in counts.into_iter().flatten() {
                sum = sum.saturating_add(Number::of_counter(*count, unit));
            }
        }
        Some(sum.to_string().into_bytes())
    }

    /// The edits that remove the counters of a register. Each write of the register must include
    /// them.
    pub(crate) fn clear(&self, register: &AttributeName) -> Vec<Edit> {
        if self.is_empty() {
            return Vec::new();
        }
        let held = counters_of(register).into_iter().filter(|name| self.0.contains_key(name));
        held.map(Edit::Remove).collect()
    }
}
