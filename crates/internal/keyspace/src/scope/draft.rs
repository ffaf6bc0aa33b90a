//! A key as a command has read and changed it. The writes stay here until the command ends, and are
//! then stored in one step.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::limits::{EDITS_MAX, GROUP_WRITES_MAX};
use protocol::{GroupedWrite, LockState};
use session::reserved::EXPIRES_AT;
use session::{
    DeltaBody, Edit, EndReason, HybridTime, Incarnation, SessionLimits, Time, Timestamp,
    VersionVector,
};
use tokio::time::Instant;

use crate::error::Result;
use crate::host::Lock;
use crate::host::outcomes::refusal;
use crate::host::sessions::RecordId;
use crate::layout::record::{FoundRecords, Record, Role};

/// A lock, and when it was granted. It ends when its last clone is dropped.
#[derive(Clone)]
pub(crate) struct Grant {
    pub(crate) lock: Arc<dyn Lock>,
    pub(crate) time: Instant,
}

#[derive(Default)]
pub(crate) struct Draft {
    /// `None` for a key that a script or transaction uses without its lock.
    pub(crate) grant: Option<Grant>,
    /// The records that the first read has found. Later reads use them too, so no key vanishes in
    /// the middle of a script.
    pub(crate) found: Option<FoundRecords>,
    /// The records that were written since; `None` if one has ended. Their stamps are made up.
    changed: BTreeMap<RecordId, Option<Record>>,
    /// Orders the edits until an owner stamps them.
    clock: HybridTime,
    unsent: Group,
    /// True once a group has left, so that the versions of the records are unknown.
    has_sent: bool,
}

/// Writes to the records of one key that are stored in one step.
#[derive(Default)]
pub(crate) struct Group {
    writes: Vec<Write>,
    bytes: usize,
    /// True if it builds on an earlier group, so that only an owner knows its causal context.
    pub(crate) lacks_context: bool,
    /// The earliest time at which a record would expire whose expiry it changes.
    pub(crate) replaced_expiry: Option<Time>,
}

struct Write {
    write: GroupedWrite,
    /// The role and the creation of the record, unless it ends.
    record: Option<(Role, Timestamp)>,
}

impl Grant {
    pub(crate) fn is_lost(&self) -> bool {
        self.lock.state() == LockState::Lost
    }
}

impl Draft {
    pub(crate) fn under(grant: Option<Grant>) -> Self {
        Self { grant, ..Self::default() }
    }

    pub(crate) fn is_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(crate) fn is_fetched(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.is_fetched)
    }

    pub(crate) fn has_ended_record(&self) -> bool {
        self.changed.values().any(Option::is_none)
    }

    pub(crate) const fn unsent(&self) -> &Group {
        &self.unsent
    }

    pub(crate) fn take_unsent(&mut self) -> Group {
        let lacks_context = self.has_sent;
        self.has_sent |= !self.unsent.is_empty();
        Group { lacks_context, ..std::mem::take(&mut self.unsent) }
    }

    /// Puts the changes into the records of a read.
    pub(crate) fn overlay(&mut self, records: &mut Vec<Record>) {
        records.retain(|record| !self.changed.contains_key(&record.id));
        for record in &*records {
            self.clock = self.clock.max(record.data.version.newest());
        }
        records.extend(self.changed.values().flatten().cloned());
    }

    /// Begins a record. `empty` has only its header.
    pub(crate) fn create(
        &mut self,
        empty: &Record,
        edits: Vec<Edit>,
        limits: &SessionLimits,
    ) -> Result<()> {
        let (key, header) = (empty.id, Some(empty.data.header.clone()));
        let write = GroupedWrite { key, header, end: None, context: VersionVector::new(), edits };
        self.apply(empty, write, limits)
    }

    /// Edits a record that was read through this draft.
    pub(crate) fn edit(
        &mut self,
        record: &Record,
        edits: Vec<Edit>,
        limits: &SessionLimits,
    ) -> Result<()> {
        if edits.iter().any(|edit| edit.name().as_str() == EXPIRES_AT) {
            self.unsent.note_replaced_expiry(record.end());
        }
        let context = self.context_of(record.id, &record.data.version);
        let write = GroupedWrite { key: record.id, header: None, end: None, context, edits };
        self.apply(record, write, limits)
    }

    pub(crate) fn end(&mut self, key: RecordId, version: &VersionVector, reason: EndReason) {
        let context = self.context_of(key, version);
        let write =
            GroupedWrite { key, header: None, end: Some(reason), context, edits: Vec::new() };
        self.changed.insert(key, None);
        self.unsent.push(Write { write, record: None });
    }

    fn context_of(&self, id: RecordId, version: &VersionVector) -> VersionVector {
        if self.changed.contains_key(&id) { VersionVector::new() } else { version.clone() }
    }

    fn apply(&mut self, read: &Record, write: GroupedWrite, limits: &SessionLimits) -> Result<()> {
        let mut record = match self.changed.get(&read.id) {
            Some(Some(changed)) => changed.clone(),
            Some(None) => return Ok(()),
            None => read.clone(),
        };
        let data = &mut record.data;
        self.clock = self.clock.max(data.version.newest()).next();
        let stamp = Timestamp { hlc: self.clock, incarnation: Incarnation(0) };
        let delta = data.make_delta(read.id, &write.edits, &data.version, stamp, limits);
        if let Some(delta) = delta.map_err(|error| refusal(&error))?
            && let DeltaBody::Fragment(change) = &delta.body
        {
            data.merge_unchecked(change);
        }
        self.unsent.push(Write { write, record: Some((record.role, data.header.created)) });
        self.changed.insert(read.id, Some(record));
        Ok(())
    }
}

impl Group {
    pub(crate) const fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(crate) fn writes(&self) -> impl Iterator<Item = &GroupedWrite> {
        self.writes.iter().map(|it| &it.write)
    }

    /// True if it only ends records, and removes fields or members.
    pub(crate) fn only_removes(&self) -> bool {
        let removes = |edit: &Edit| matches!(edit, Edit::Remove(_) | Edit::RemoveElement(..));
        let mut writes = self.writes.iter().filter(|it| !it.is_marker());
        writes.all(|it| it.write.edits.iter().all(removes))
    }

    /// True if it stays within `bytes_max` and the limits of a message, with these edits of a record.
    pub(crate) fn has_room_for(&self, id: RecordId, edits: &[Edit], bytes_max: usize) -> bool {
        let earlier = self.writes().find(|write| write.key == id);
        self.is_empty()
            || self.writes.len() < GROUP_WRITES_MAX
                && earlier.map_or(0, |write| write.edits.len()) + edits.len() <= EDITS_MAX
                && self.bytes + size_of_edits(edits) <= bytes_max
    }

    /// Adds a later group, or returns it if it does not fit.
    pub(crate) fn append(&mut self, later: Self, bytes_max: usize) -> Option<Self> {
        let fits = self.writes.len() + later.writes.len() <= GROUP_WRITES_MAX
            && self.bytes + later.bytes <= bytes_max
            && later.writes().all(|it| self.has_room_for(it.key, &it.edits, bytes_max));
        if !fits {
            return Some(later);
        }
        self.lacks_context = true;
        later.replaced_expiry.into_iter().for_each(|end| self.note_replaced_expiry(end));
        later.writes.into_iter().for_each(|write| self.push(write));
        None
    }

    /// The writes in the order of their execution, and how many markers they begin with. The newest
    /// record gets the latest stamp. Ends come last, so that a value stays if its successor is refused.
    pub(crate) fn into_writes(mut self) -> (Vec<GroupedWrite>, usize) {
        self.writes
            .sort_by_key(|it| (!it.is_marker(), it.record.is_none(), it.record.map(|it| it.1)));
        let markers = self.writes.iter().filter(|it| it.is_marker()).count();
        (self.writes.into_iter().map(|it| it.write).collect(), markers)
    }

    fn note_replaced_expiry(&mut self, end: Time) {
        self.replaced_expiry = Some(self.replaced_expiry.map_or(end, |it| it.min(end)));
    }

    fn push(&mut self, later: Write) {
        self.bytes += size_of_edits(&later.write.edits);
        let Some(position) = self.writes().position(|it| it.key == later.write.key) else {
            return self.writes.push(later);
        };
        let earlier = &mut self.writes[position];
        if later.write.end.is_none() {
            earlier.write.edits.extend(later.write.edits);
        } else if earlier.write.header.is_some() {
            self.writes.remove(position);
        } else {
            let context = std::mem::take(&mut earlier.write.context);
            *earlier = Write { write: GroupedWrite { context, ..later.write }, record: None };
        }
    }
}

impl Write {
    const fn is_marker(&self) -> bool {
        matches!(self.record, Some((Role::Marker, _)))
    }
}

fn size_of_edits(edits: &[Edit]) -> usize {
    edits.iter().map(Edit::size_bytes).sum()
}
