//! Edits: what an application changes, and how a commit turns them into one delta.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::attribute_ref::{AttributeRef, ValueRef};
use crate::overflow::{OVERFLOW_NAME, Overflow, wins};
use crate::{
    AttributeKind, AttributeMap, AttributeName, Delta, DeltaBody, EncodedValue, OrSet, PnCounter,
    Session, SessionFragment, SessionKey, SessionLimits, Timestamp, VersionVector,
};

/// A change of one attribute that is not committed yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Edit {
    /// Writes a register.
    SetRegister(AttributeName, EncodedValue),
    /// Writes a register, unless it changed since the client read it.
    CompareAndSet {
        /// Which register.
        name: AttributeName,
        /// Its new value.
        value: EncodedValue,
        /// Timestamp of the write that the client read; `None` if the attribute was never written.
        expected: Option<Timestamp>,
    },
    /// Removes an attribute of any kind.
    Remove(AttributeName),
    /// Adds to a counter. A negative amount subtracts.
    Add(AttributeName, i64),
    /// Resets a counter to zero. Concurrent additions are lost.
    Reset(AttributeName),
    /// Adds an element to a set.
    Insert(AttributeName, EncodedValue),
    /// Removes an element from a set. A concurrent addition of it stays.
    RemoveElement(AttributeName, EncodedValue),
}

impl Edit {
    /// The attribute's name.
    #[must_use]
    pub const fn name(&self) -> &AttributeName {
        match self {
            Self::SetRegister(name, _)
            | Self::CompareAndSet { name, .. }
            | Self::Remove(name)
            | Self::Add(name, _)
            | Self::Reset(name)
            | Self::Insert(name, _)
            | Self::RemoveElement(name, _) => name,
        }
    }

    /// True if it can fail because of a concurrent write.
    #[must_use]
    pub const fn is_conditional(&self) -> bool {
        matches!(self, Self::CompareAndSet { .. })
    }

    /// Upper bound of its size on the wire.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        16 + self.name().as_str().len()
            + match self {
                Self::SetRegister(_, v) | Self::Insert(_, v) | Self::RemoveElement(_, v) => {
                    v.bytes().len()
                }
                Self::CompareAndSet { value, .. } => 24 + value.bytes().len(),
                Self::Remove(_) | Self::Add(..) | Self::Reset(_) => 0,
            }
    }
}

/// Why a commit was refused. None of its edits took effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum EditError {
    /// The attribute is of another kind. Remove it first, or use another name.
    #[error(
        "attribute {name:?} is a {is:?}, not a {wanted:?}: remove it first or use another name"
    )]
    Kind {
        /// Which attribute.
        name: AttributeName,
        /// Its kind.
        is: AttributeKind,
        /// The kind that the edit needs.
        wanted: AttributeKind,
    },
    /// The register was written since the client read it. Read it again.
    #[error("attribute {0:?} has changed since it was read: read it again")]
    Changed(AttributeName),
    /// The counter would overflow.
    #[error("counter {0:?} would overflow")]
    Overflow(AttributeName),
    /// The session would have more attribute names than the limit, removed ones included.
    #[error("the session would have more than {max} attribute names, removed ones included")]
    TooManyAttributes {
        /// The limit.
        max: u64,
    },
    /// The session would be larger than the limit.
    #[error("the session would have {bytes} bytes, the limit is {max}")]
    TooLarge {
        /// Its size, in bytes.
        bytes: u64,
        /// The limit, in bytes.
        max: u64,
    },
}

/// Most commits change at most this many attributes.
const DRAFTS_CAPACITY: usize = 8;

/// A commit in progress.
struct Draft<'a> {
    session: &'a Session,
    /// The attributes that its edits name, sorted by name.
    drafts: Vec<AttributeDraft<'a>>,
    stamp: Timestamp,
    /// The causal context: what the client had seen when its request opened the session.
    context: &'a VersionVector,
    /// True if the session has an overflow, or an edit so far has begun one.
    has_overflow: bool,
}

/// An attribute after the edits so far.
struct AttributeDraft<'a> {
    name: &'a AttributeName,
    attribute: AttributeRef<'a>,
    /// Size of the attribute in the session, with its name; `None` if it is not there.
    old_bytes: Option<usize>,
    is_changed: bool,
}

impl Session {
    /// Turns the edits of one request into one delta with one timestamp (rules R5 and A4); `None`
    /// if they change nothing. The caller applies it: this session does not change.
    ///
    /// `context` is the version that the client has seen. The clock of `stamp` must have observed
    /// this session's version (rule H1); otherwise an older write would win over this one.
    ///
    /// # Errors
    /// [`EditError`] if one of the edits is impossible.
    pub fn make_delta(
        &self,
        key: SessionKey,
        edits: &[Edit],
        context: &VersionVector,
        stamp: Timestamp,
        limits: &SessionLimits,
    ) -> Result<Option<Delta>, EditError> {
        debug_assert!(
            stamp.hlc > self.version.newest(),
            "a new timestamp must be later than the session's version"
        );
        let drafts = Vec::with_capacity(edits.len().min(DRAFTS_CAPACITY));
        let has_overflow = self.overflow().is_some();
        let mut draft = Draft { session: self, drafts, stamp, context, has_overflow };
        for edit in edits {
            draft.apply(edit)?;
        }
        draft.drafts.retain(|draft| draft.is_changed);
        if draft.drafts.is_empty() {
            return Ok(None);
        }
        let mut version = self.version.clone();
        version.insert(stamp);
        draft.check(&version, limits)?;
        let drafts = draft.drafts.into_iter();
        let drafts = drafts.map(|draft| (draft.name.as_str().as_bytes(), draft.attribute));
        let attributes = AttributeMap::from_sorted(stamp, drafts);
        let last_access = self.last_access;
        let base = self.version.clone();
        let change = SessionFragment { header: None, base, version, attributes, last_access };
        if draft.has_overflow {
            self.check_count(&change, limits)?;
        }
        Ok(Some(Delta { key, body: DeltaBody::Fragment(change) }))
    }

    /// Registers in the overflow take no name, but count as attributes while they are set.
    fn check_count(
        &self,
        change: &SessionFragment,
        limits: &SessionLimits,
    ) -> Result<(), EditError> {
        let mut changed = self.clone();
        changed.merge_unchecked(change);
        let count = changed.present().count();
        if count > limits.attributes_max && count > self.present().count() {
            return Err(EditError::TooManyAttributes { max: limits.attributes_max as u64 });
        }
        Ok(())
    }
}

impl<'a> Draft<'a> {
    fn attribute(&mut self, name: &'a AttributeName) -> &mut AttributeDraft<'a> {
        let position = match self.drafts.binary_search_by_key(&name, |draft| draft.name) {
            Ok(position) => position,
            Err(position) => {
                let held = self.session.attributes.view(name);
                let old_bytes = held.as_ref().map(|a| name.as_str().len() + a.size_bytes());
                let attribute = held.unwrap_or(AttributeRef::ABSENT);
                let draft = AttributeDraft { name, attribute, old_bytes, is_changed: false };
                self.drafts.insert(position, draft);
                position
            }
        };
        &mut self.drafts[position]
    }

    fn apply(&mut self, edit: &'a Edit) -> Result<(), EditError> {
        let (stamp, context) = (self.stamp, self.context);
        // Compare with the session and not with the draft: earlier edits of this commit are the
        // client's own.
        if let Some(name) = self.session.failed_condition(std::slice::from_ref(edit)) {
            return Err(EditError::Changed(name.clone()));
        }
        if self.has_overflow && Overflow::takes(edit.name()) && self.apply_to_overflow(edit)? {
            return Ok(());
        }
        match edit {
            Edit::SetRegister(name, value) | Edit::CompareAndSet { name, value, .. } => {
                self.set_register(name, value)?;
            }
            Edit::Remove(name) => {
                let draft = self.attribute(name);
                if draft.attribute.kind() != AttributeKind::Absent {
                    draft.replace(stamp, ValueRef::Absent);
                }
            }
            Edit::Add(name, amount) => {
                let draft = self.attribute(name);
                let counter = draft.to_counter()?.with(stamp, *amount);
                let counter = counter.ok_or_else(|| EditError::Overflow(name.clone()))?;
                draft.extend(ValueRef::Counter(Cow::Owned(counter)));
            }
            Edit::Reset(name) => {
                let draft = self.attribute(name);
                draft.to_counter()?;
                draft.replace(stamp, ValueRef::Counter(Cow::Owned(PnCounter::default())));
            }
            Edit::Insert(name, element) => {
                let draft = self.attribute(name);
                if draft.attribute.kind() == AttributeKind::Absent {
                    draft.extend(ValueRef::Set(Cow::Owned(OrSet::default())));
                }
                draft.set_mut()?.insert(element, stamp, context);
                draft.is_changed = true;
                self.has_overflow |= *name == OVERFLOW_NAME;
            }
            Edit::RemoveElement(name, element) => {
                let draft = self.attribute(name);
                if draft.attribute.kind() != AttributeKind::Absent {
                    draft.is_changed |= draft.set_mut()?.remove(element, stamp, context);
                }
            }
        }
        Ok(())
    }

    /// Applies the part of an edit that concerns the overflow; true if nothing is left to do.
    // Rule overflow-registers (A6).
    fn apply_to_overflow(&mut self, edit: &'a Edit) -> Result<bool, EditError> {
        let (name, stamp) = (edit.name(), self.stamp);
        let mut overflow = Overflow(self.attribute(&OVERFLOW_NAME).to_set()?);
        let named = self.attribute(name);
        let is_visible = overflow.register(name).is_some_and(|it| wins(&it, named.attribute.since));
        let refuse = |wanted| {
            let error = EditError::Kind { name: name.clone(), is: AttributeKind::Register, wanted };
            if is_visible { Err(error) } else { Ok(false) }
        };
        let value = match edit {
            Edit::SetRegister(_, value) | Edit::CompareAndSet { value, .. } => Some(value),
            Edit::Remove(_) => None,
            Edit::Add(..) | Edit::Reset(_) => return refuse(AttributeKind::Counter),
            Edit::Insert(..) | Edit::RemoveElement(..) => return refuse(AttributeKind::Set),
        };
        let has_name = named.old_bytes.is_some() || named.is_changed;
        if has_name && is_visible {
            // The attribute that the register has hidden must not appear again.
            named.replace(stamp, ValueRef::Absent);
        }
        let mut is_changed = overflow.remove(name, stamp, &self.session.version);
        if let Some(value) = value.filter(|_| !has_name) {
            overflow.insert(name, value, stamp);
            is_changed = true;
        }
        if is_changed {
            self.attribute(&OVERFLOW_NAME).extend(ValueRef::Set(Cow::Owned(overflow.0)));
        }
        Ok(!has_name)
    }

    fn set_register(
        &mut self,
        name: &'a AttributeName,
        value: &'a EncodedValue,
    ) -> Result<(), EditError> {
        let stamp = self.stamp;
        let draft = self.attribute(name);
        match draft.attribute.content {
            ValueRef::Absent | ValueRef::Register(_) => {
                draft.replace(stamp, ValueRef::Register(value.bytes()));
                Ok(())
            }
            ValueRef::Counter(_) | ValueRef::Set(_) => {
                Err(draft.wrong_kind(AttributeKind::Register))
            }
        }
    }

    /// Checks the limits. Edits that do not make the session larger are always allowed. `version`
    /// is the session's version after this commit.
    fn check(&self, version: &VersionVector, limits: &SessionLimits) -> Result<(), EditError> {
        // The overflow itself does not count, so a session that has used all names can begin one.
        let is_new =
            |draft: &&AttributeDraft<'_>| draft.old_bytes.is_none() && *draft.name != OVERFLOW_NAME;
        let new = self.drafts.iter().filter(is_new).count();
        let held = &self.session.attributes;
        let names = || held.len() - usize::from(held.has_overflow());
        if new > 0 && names() + new > limits.attributes_max {
            return Err(EditError::TooManyAttributes { max: limits.attributes_max as u64 });
        }
        let grown: usize = self.drafts.iter().map(AttributeDraft::size_bytes).sum();
        let replaced: usize = self.drafts.iter().filter_map(|draft| draft.old_bytes).sum();
        let entry = version.size_bytes() - self.session.version.size_bytes();
        let bytes = self.session.size_bytes() + entry + grown - replaced;
        if grown > replaced && bytes > limits.session_bytes_max {
            let max = limits.session_bytes_max as u64;
            return Err(EditError::TooLarge { bytes: bytes as u64, max });
        }
        Ok(())
    }
}

impl<'a> AttributeDraft<'a> {
    fn replace(&mut self, stamp: Timestamp, content: ValueRef<'a>) {
        self.attribute = AttributeRef { since: Some(stamp), content };
        self.is_changed = true;
    }

    /// Rule additions-keep-since (A1): additions do not change `since`, and may begin with an
    /// absent attribute.
    fn extend(&mut self, content: ValueRef<'a>) {
        self.attribute.content = content;
        self.is_changed = true;
    }

    fn to_counter(&self) -> Result<PnCounter, EditError> {
        match &self.attribute.content {
            ValueRef::Absent => Ok(PnCounter::default()),
            ValueRef::Counter(counter) => Ok(counter.clone().into_owned()),
            ValueRef::Set(_) | ValueRef::Register(_) => {
                Err(self.wrong_kind(AttributeKind::Counter))
            }
        }
    }

    fn to_set(&self) -> Result<OrSet, EditError> {
        match &self.attribute.content {
            ValueRef::Absent => Ok(OrSet::default()),
            ValueRef::Set(set) => Ok(set.clone().into_owned()),
            ValueRef::Counter(_) | ValueRef::Register(_) => {
                Err(self.wrong_kind(AttributeKind::Set))
            }
        }
    }

    /// The set, without a copy: one commit may change thousands of its elements.
    fn set_mut(&mut self) -> Result<&mut OrSet, EditError> {
        let (name, is) = (self.name, self.attribute.kind());
        match &mut self.attribute.content {
            ValueRef::Set(set) => Ok(set.to_mut()),
            ValueRef::Absent | ValueRef::Counter(_) | ValueRef::Register(_) => {
                Err(EditError::Kind { name: name.clone(), is, wanted: AttributeKind::Set })
            }
        }
    }

    fn size_bytes(&self) -> usize {
        self.name.as_str().len() + self.attribute.size_bytes()
    }

    fn wrong_kind(&self, wanted: AttributeKind) -> EditError {
        EditError::Kind { name: self.name.clone(), is: self.attribute.kind(), wanted }
    }
}
