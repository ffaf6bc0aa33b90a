//! Computes the expected content of a copy from the list of all writes, without merging values.
//!
//! The list records the effect of each edit at its commit. A copy must show exactly the writes that
//! its version covers (I-COV), no matter how they arrived.

use session::{
    AttributeKind, AttributeName, AttributeValue, Edit, EditError, EncodedValue, Timestamp,
    VersionVector,
};

use crate::history::{Commit, name};

/// The value of an attribute as a reader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ModelValue {
    Absent,
    Counter(i64),
    Set(Vec<EncodedValue>),
    Register(EncodedValue),
}

impl ModelValue {
    const fn kind(&self) -> AttributeKind {
        match self {
            Self::Absent => AttributeKind::Absent,
            Self::Counter(_) => AttributeKind::Counter,
            Self::Set(_) => AttributeKind::Set,
            Self::Register(_) => AttributeKind::Register,
        }
    }
}

impl From<&AttributeValue> for ModelValue {
    fn from(content: &AttributeValue) -> Self {
        match content {
            AttributeValue::Absent => Self::Absent,
            AttributeValue::Counter(counter) => Self::Counter(counter.value()),
            AttributeValue::Set(set) => Self::Set(set.iter().cloned().collect()),
            AttributeValue::Register(value) => Self::Register(value.clone()),
        }
    }
}

struct Write {
    stamp: Timestamp,
    name: AttributeName,
    effect: Effect,
}

/// Additions and removals refer to the replacement that they are based on.
enum Effect {
    Replace(ModelValue),
    Add(Option<Timestamp>, i64),
    Insert(Option<Timestamp>, EncodedValue),
    Remove(Option<Timestamp>, EncodedValue, VersionVector),
}

/// All writes in causal order.
#[derive(Default)]
pub(crate) struct Oracle {
    log: Vec<Write>,
}

impl Oracle {
    /// Records a commit.
    ///
    /// # Errors
    /// Returns the expected error of a refused commit, which has no effect.
    pub(crate) fn record(&mut self, commit: &Commit) -> Result<(), EditError> {
        let start = self.log.len();
        let mut version = commit.before.version.clone();
        version.insert(commit.stamp);
        for edit in &commit.edits {
            match self.effect(edit, commit, &version) {
                Ok(None) => {}
                Ok(Some(effect)) => {
                    self.log.push(Write { stamp: commit.stamp, name: edit.name().clone(), effect });
                }
                Err(error) => {
                    self.log.truncate(start);
                    return Err(error);
                }
            }
        }
        if matches!(commit.result, Ok(None)) {
            self.log.truncate(start);
        }
        Ok(())
    }

    fn effect(
        &self,
        edit: &Edit,
        commit: &Commit,
        version: &VersionVector,
    ) -> Result<Option<Effect>, EditError> {
        let name = edit.name();
        let (since, current) = self.lookup(name, version);
        let (before, _) = self.lookup(name, &commit.before.version);
        let check = |wanted: AttributeKind| {
            let is = current.kind();
            let error = EditError::Kind { name: name.clone(), is, wanted };
            (is == AttributeKind::Absent || is == wanted).then_some(()).ok_or(error)
        };
        Ok(match edit {
            Edit::CompareAndSet { expected, .. } if *expected != before => {
                return Err(EditError::Changed(name.clone()));
            }
            Edit::SetRegister(_, value) | Edit::CompareAndSet { value, .. } => {
                check(AttributeKind::Register)?;
                Some(Effect::Replace(ModelValue::Register(value.clone())))
            }
            Edit::Remove(_) => {
                (current != ModelValue::Absent).then_some(Effect::Replace(ModelValue::Absent))
            }
            Edit::Add(_, amount) => {
                check(AttributeKind::Counter)?;
                Some(Effect::Add(since, *amount))
            }
            Edit::Reset(_) => {
                check(AttributeKind::Counter)?;
                Some(Effect::Replace(ModelValue::Counter(0)))
            }
            Edit::Insert(_, element) => {
                check(AttributeKind::Set)?;
                Some(Effect::Insert(since, element.clone()))
            }
            Edit::RemoveElement(_, element) => {
                check(AttributeKind::Set)?;
                let is_there = matches!(&current, ModelValue::Set(held) if held.contains(element));
                let seen = commit.context.clone();
                is_there.then(|| Effect::Remove(since, element.clone(), seen))
            }
        })
    }

    /// The value that a copy at `version` must show, and when it was last replaced.
    pub(crate) fn expected(
        &self,
        text: &str,
        version: &VersionVector,
    ) -> (Option<Timestamp>, ModelValue) {
        self.lookup(&name(text), version)
    }

    fn lookup(
        &self,
        name: &AttributeName,
        version: &VersionVector,
    ) -> (Option<Timestamp>, ModelValue) {
        let mut writes = Vec::new();
        let covered = |write: &&Write| write.name == *name && version.covers(write.stamp);
        writes.extend(self.log.iter().filter(covered));
        let is_replacement = |write: &Write| matches!(write.effect, Effect::Replace(_));
        // Several replacements in one commit have the same timestamp; `max_by_key` returns the last
        // one.
        let last = (0..writes.len())
            .filter(|&at| is_replacement(writes[at]))
            .max_by_key(|&at| writes[at].stamp);
        let since = last.map(|at| writes[at].stamp);
        let later = &writes[last.map_or(0, |at| at + 1)..];
        let live: Vec<&Write> =
            later.iter().copied().filter(|write| write.effect.builds_on(since)).collect();
        let base = last.map_or(&ModelValue::Absent, |at| writes[at].effect.replacement());
        (since, content(base, &live))
    }
}

impl Effect {
    fn builds_on(&self, replacement: Option<Timestamp>) -> bool {
        match self {
            Self::Replace(_) => false,
            Self::Add(since, _) | Self::Insert(since, _) | Self::Remove(since, ..) => {
                *since == replacement
            }
        }
    }

    const fn replacement(&self) -> &ModelValue {
        match self {
            Self::Replace(current) => current,
            Self::Add(..) | Self::Insert(..) | Self::Remove(..) => &ModelValue::Absent,
        }
    }
}

/// The value after the `live` writes on `base`: a set wins over a counter.
fn content(base: &ModelValue, live: &[&Write]) -> ModelValue {
    let is_insertion = |write: &&&Write| matches!(write.effect, Effect::Insert(..));
    if live.iter().any(|write| is_insertion(&write)) {
        return ModelValue::Set(elements(live));
    }
    let amounts: Vec<i64> = live
        .iter()
        .filter_map(|write| match write.effect {
            Effect::Add(_, amount) => Some(amount),
            Effect::Replace(_) | Effect::Insert(..) | Effect::Remove(..) => None,
        })
        .collect();
    if amounts.is_empty() { base.clone() } else { ModelValue::Counter(amounts.iter().sum()) }
}

fn elements(live: &[&Write]) -> Vec<EncodedValue> {
    let mut elements = Vec::new();
    for (at, insertion) in live.iter().enumerate() {
        let Effect::Insert(_, element) = &insertion.effect else {
            continue;
        };
        let is_removed = live.iter().enumerate().any(|(other, write)| {
            let Effect::Remove(_, gone, seen) = &write.effect else {
                return false;
            };
            let is_own = write.stamp == insertion.stamp && other > at;
            gone == element && (is_own || seen.covers(insertion.stamp))
        });
        if !is_removed {
            elements.push(element.clone());
        }
    }
    elements.sort();
    elements.dedup();
    elements
}
