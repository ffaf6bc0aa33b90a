//! Reads and edits the attributes of a session through typed keys.

mod messages;

use std::borrow::Borrow as _;
use std::collections::BTreeSet;

use protocol::limits::LABEL_BYTES_MAX;
use session::reserved;
use session::{AttributeKind, AttributeName, AttributeValue, Edit, EncodedValue};

use crate::error::{CommitError, Error, ReadError, Result, WriteError};
use crate::session::Session;
use crate::session::key::{Codec, Counter, IntoValue, Key, Register, Set};

/// Maximum length of a label. JSON makes it up to six times as many bytes, which a list accepts.
const LABEL_CHARACTERS_MAX: usize = 160;

const _: () = assert!(6 * LABEL_CHARACTERS_MAX < LABEL_BYTES_MAX);

impl Session {
    // --- reads ---

    /// Returns the value of a register; `None` if it is not set.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const THEME: replica::Register<String> = replica::Register::new("theme");
    ///
    /// assert_eq!(session.get(THEME)?, None);
    /// session.set(THEME, "dark")?;
    /// assert_eq!(session.get(THEME)?.as_deref(), Some("dark"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The attribute is of another kind, or its value cannot be decoded to the key's type.
    pub fn get<T, C: Codec<T>>(&self, key: Register<T, C>) -> Result<Option<T>> {
        let name = key.into_name();
        let working = self.working();
        let value = match working.data.content(&name) {
            AttributeValue::Absent => return Ok(None),
            AttributeValue::Register(value) => value,
            other @ (AttributeValue::Counter(_) | AttributeValue::Set(_)) => {
                return Err(wrong_kind(name, &other, AttributeKind::Register));
            }
        };
        drop(working);
        decode::<T, C>(&name, &value).map(Some)
    }

    /// Returns the value of a counter; 0 if it was never changed.
    ///
    /// See the example of [`Counter`].
    ///
    /// # Errors
    /// The attribute is of another kind.
    pub fn count(&self, counter: Counter) -> Result<i64> {
        let name = counter.into_name();
        match self.working().data.content(&name) {
            AttributeValue::Absent => Ok(0),
            AttributeValue::Counter(counter) => Ok(counter.value()),
            other @ (AttributeValue::Register(_) | AttributeValue::Set(_)) => {
                Err(wrong_kind(name, &other, AttributeKind::Counter))
            }
        }
    }

    /// Returns the elements of a set, sorted by their encoded bytes.
    ///
    /// See the example of [`Set`].
    ///
    /// # Errors
    /// The attribute is of another kind, or an element cannot be decoded to the key's type.
    pub fn items<T, C: Codec<T>>(&self, set: Set<T, C>) -> Result<Vec<T>> {
        let name = set.into_name();
        let mut items = self.elements(&name)?;
        let mut seen = BTreeSet::new();
        items.retain(|item| seen.insert(identity::<T, C>(item)));
        items.iter().map(|item| decode::<T, C>(&name, item)).collect()
    }

    /// True if `item` is in the set.
    ///
    /// See the example of [`Set`].
    ///
    /// # Errors
    /// The attribute is of another kind, or the item cannot be encoded.
    pub fn contains<T, C: Codec<T>>(
        &self,
        set: Set<T, C>,
        item: impl IntoValue<T>,
    ) -> Result<bool> {
        let name = set.into_name();
        let item = encode::<T, C>(&name, item)?;
        Ok(self.elements(&name)?.contains(&item) || !self.equal_to::<T, C>(&name, &item).is_empty())
    }

    /// The stored elements that are equal to `item`; none if the attribute is not a set.
    fn equal_to<T, C: Codec<T>>(
        &self,
        name: &AttributeName,
        item: &EncodedValue,
    ) -> Vec<EncodedValue> {
        let wanted = identity::<T, C>(item);
        let mut elements = self.elements(name).unwrap_or_default();
        elements.retain(|element| identity::<T, C>(element) == wanted);
        elements
    }

    pub(super) fn elements(&self, name: &AttributeName) -> Result<Vec<EncodedValue>> {
        match self.working().data.content(name) {
            AttributeValue::Absent => Ok(Vec::new()),
            AttributeValue::Set(set) => Ok(set.iter().cloned().collect()),
            other @ (AttributeValue::Register(_) | AttributeValue::Counter(_)) => {
                Err(wrong_kind(name.clone(), &other, AttributeKind::Set))
            }
        }
    }

    /// Returns the names of all attributes that are set, sorted, without those that begin with
    /// `replica.`: this crate sets them.
    #[must_use]
    pub fn names(&self) -> Vec<AttributeName> {
        self.working().names().collect()
    }

    // --- edits ---

    /// Stores a value in a register, and replaces the previous one. You can pass a `T`, a `&T`, or
    /// a `&str` for a `String`.
    ///
    /// See the example of [`Register`].
    ///
    /// # Errors
    /// The attribute is of another kind, the session would be too large, the name is
    /// [reserved](WriteError::Reserved), or the value cannot be encoded and decoded again, as NaN in
    /// JSON. The session is then unchanged.
    pub fn set<T, C: Codec<T>>(&self, key: Register<T, C>, value: impl IntoValue<T>) -> Result<()> {
        let name = key.into_name();
        let value = encode_checked::<T, C>(&name, value)?;
        self.edit(Edit::SetRegister(name, value))
    }

    /// Replaces the value of a register by the result of `change`, unless a parallel request writes
    /// the register first.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const STEP: replica::Register<u8> = replica::Register::new("step");
    /// # session.set(STEP, 1)?;
    /// # session.save().await?;
    /// # let parallel = replica.open(session.id().unwrap(), None).await?;
    ///
    /// // Two requests have opened the same session.
    /// session.update_if(STEP, |step| step.unwrap_or(0) + 1)?;
    /// parallel.update_if(STEP, |step| step.unwrap_or(0) + 1)?;
    /// session.save().await?;
    /// assert!(parallel.save().await.is_err());
    /// # Ok(()) }
    /// ```
    ///
    /// After such a conflict, the commit fails with
    /// [`EditError::Changed`](crate::EditError::Changed), HTTP 409, and none of this request's
    /// edits take effect, nor its [`sign_in`](Self::sign_in) or [`renew`](Self::renew). A
    /// [`sign_out`](Self::sign_out) always holds. [`update`](Self::update) tries again instead.
    ///
    /// # Errors
    /// As for [`get`](Self::get) and [`set`](Self::set).
    pub fn update_if<T, C: Codec<T>>(
        &self,
        key: Register<T, C>,
        change: impl FnOnce(Option<T>) -> T,
    ) -> Result<()> {
        let old = self.get(key.clone())?;
        let name = key.into_name();
        let value = encode_checked::<T, C>(&name, change(old))?;
        let expected = self.working().expected(&name);
        self.edit(Edit::CompareAndSet { name, value, expected })
    }

    /// Removes an attribute of any kind, with its content.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const CART: replica::Set<u64> = replica::Set::new("cart");
    ///
    /// session.insert(CART, 4711)?;
    /// session.remove(CART)?;
    /// assert!(session.items(CART)?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The name is reserved, or the request has made too many edits.
    pub fn remove(&self, key: impl Key) -> Result<()> {
        self.edit(Edit::Remove(key.into_name()))
    }

    /// Returns the value of a register and removes it. Without a value, nothing is written.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const DRAFT: replica::Register<String> = replica::Register::new("draft");
    ///
    /// session.set(DRAFT, "Dear Ada")?; // before a redirect
    /// assert_eq!(session.take(DRAFT)?.as_deref(), Some("Dear Ada")); // on the next page
    /// assert_eq!(session.take(DRAFT)?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// Parallel requests may each get the value. For a code that must count only once, use
    /// [`update_if`](Self::update_if).
    ///
    /// # Errors
    /// As for [`get`](Self::get) and [`remove`](Self::remove).
    pub fn take<T, C: Codec<T>>(&self, key: Register<T, C>) -> Result<Option<T>> {
        let value = self.get(key.clone())?;
        if value.is_some() {
            self.remove(key)?;
        }
        Ok(value)
    }

    /// Adds to a counter (a negative amount subtracts). Returns the new value as this request sees
    /// it.
    ///
    /// See the example of [`Counter`].
    ///
    /// # Errors
    /// The attribute is of another kind, or the counter would overflow.
    pub fn add(&self, counter: Counter, amount: i64) -> Result<i64> {
        let name = counter.clone().into_name();
        self.edit(Edit::Add(name, amount))?;
        self.count(counter)
    }

    /// Resets a counter to 0. Concurrent additions may be lost.
    ///
    /// See the example of [`Counter`].
    ///
    /// # Errors
    /// The attribute is of another kind.
    pub fn reset(&self, counter: Counter) -> Result<()> {
        self.edit(Edit::Reset(counter.into_name()))
    }

    /// Adds an element to a set.
    ///
    /// See the example of [`Set`].
    ///
    /// # Errors
    /// The attribute is of another kind, the session would be too large, or the item cannot be
    /// encoded and decoded again.
    pub fn insert<T, C: Codec<T>>(&self, set: Set<T, C>, item: impl IntoValue<T>) -> Result<()> {
        let name = set.into_name();
        let item = encode_checked::<T, C>(&name, item)?;
        // Add it again if it is there: that wins over a concurrent removal.
        let stored = self.equal_to::<T, C>(&name, &item).pop();
        self.edit(Edit::Insert(name, stored.unwrap_or(item)))
    }

    /// Removes an element from a set. A concurrent addition of the same element wins.
    ///
    /// See the example of [`Set`].
    ///
    /// # Errors
    /// The attribute is of another kind, or the item cannot be encoded.
    pub fn withdraw<T, C: Codec<T>>(&self, set: Set<T, C>, item: impl IntoValue<T>) -> Result<()> {
        let name = set.into_name();
        let item = encode::<T, C>(&name, item)?;
        for stored in self.equal_to::<T, C>(&name, &item) {
            self.edit(Edit::RemoveElement(name.clone(), stored))?;
        }
        // Reports an attribute of another kind.
        self.edit(Edit::RemoveElement(name, item))
    }

    /// Describes the client, for the list of the user's sessions: "Firefox on Linux". Only the
    /// first 160 characters are kept. A new session after a login keeps the label.
    ///
    /// See the example of [`Replica::sessions_of`](crate::Replica::sessions_of).
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub fn set_label(&self, label: &str) -> Result<()> {
        let label: String = label.chars().take(LABEL_CHARACTERS_MAX).collect();
        self.set_reserved(Register::<String>::new(reserved::LABEL), label)
    }

    /// Sets one of the [`RESERVED`] registers.
    pub(crate) fn set_reserved<T, C: Codec<T>>(&self, key: Register<T, C>, value: T) -> Result<()> {
        let name = key.into_name();
        let value = encode::<T, C>(&name, value)?;
        Ok(self.working().edit(Edit::SetRegister(name, value))?)
    }

    pub(super) fn edit(&self, edit: Edit) -> Result<()> {
        if reserved::READ_ONLY.contains(&edit.name().as_str()) {
            return Err(WriteError::Reserved.into());
        }
        let mut working = self.working();
        if working.done.is_answered && !working.found.exists() {
            // No `save` can store it: the client could not learn the id of a new session.
            return Err(CommitError::TooLate.into());
        }
        // Rule overflow-registers (A6).
        if matches!(edit, Edit::SetRegister(..) | Edit::CompareAndSet { .. })
            && !working.data.attributes.contains_key(edit.name())
            && let Some(begin) =
                working.data.begin_overflow(&self.repository().config.session().limits)
        {
            working.edit(begin)?;
        }
        Ok(working.edit(edit)?)
    }
}

fn wrong_kind(name: AttributeName, is: &AttributeValue, wanted: AttributeKind) -> Error {
    ReadError::Kind { name, is: is.kind(), wanted }.into()
}

fn encode<T, C: Codec<T>>(name: &AttributeName, value: impl IntoValue<T>) -> Result<EncodedValue> {
    let encoded = C::encode(IntoValue::<T>::into_value(value).borrow())
        .map_err(|source| WriteError::Encode { name: name.clone(), source: Box::new(source) })?;
    Ok(encoded.into())
}

pub(super) fn decode<T, C: Codec<T>>(name: &AttributeName, value: &EncodedValue) -> Result<T> {
    let decoded = C::decode(value.bytes())
        .map_err(|source| ReadError::Decode { name: name.clone(), source: Box::new(source) })?;
    Ok(decoded)
}

/// Encodes a value that is to be stored. If it could not be decoded, every later read would fail.
pub(super) fn encode_checked<T, C: Codec<T>>(
    name: &AttributeName,
    value: impl IntoValue<T>,
) -> Result<EncodedValue> {
    let value = IntoValue::<T>::into_value(value);
    let value: &T = value.borrow();
    let encoded = encode::<T, C>(name, value)?;
    C::check(value, encoded.bytes()).map_err(|source| WriteError::Unreadable {
        name: name.clone(),
        source: Box::new(source),
    })?;
    Ok(encoded)
}

/// Bytes that are equal for elements that this program reads as equal. The stored bytes are not: an
/// earlier version of the type may have written them, or a map in another order.
fn identity<T, C: Codec<T>>(element: &EncodedValue) -> Vec<u8> {
    let again = C::decode(element.bytes()).and_then(|item| C::encode(&item));
    again.map_or_else(|_| element.bytes().to_vec(), C::normalize)
}
