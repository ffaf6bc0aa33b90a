//! Lists of messages. They are stored as sets, whose elements begin with a position.

use session::{AttributeName, Edit, EncodedValue};

use crate::error::Result;
use crate::limits::MESSAGES_MAX;
use crate::session::Session;
use crate::session::attributes::{decode, encode_checked};
use crate::session::key::{Codec, IntoValue, Key as _, Messages};
use crate::session::repository::new_id::random;

/// A position is a time in milliseconds, big-endian, and then random bytes that keep the equal
/// messages of parallel requests apart. Positions are stored, so this must not change.
const POSITION_BYTES: usize = 16;

impl Session {
    /// Adds a value to the end of a list of messages. A full list drops its oldest value.
    ///
    /// See the example of [`Messages`].
    ///
    /// # Errors
    /// As for [`insert`](Self::insert).
    pub fn push<T, C: Codec<T>>(
        &self,
        key: Messages<T, C>,
        value: impl IntoValue<T>,
    ) -> Result<()> {
        let name = key.into_name();
        let value = encode_checked::<T, C>(&name, value)?;
        let mut earlier = self.elements(&name)?;
        let last = earlier.last().and_then(|last| last.bytes().first_chunk());
        let after_last = last.map_or(0, |time| u64::from_be_bytes(*time).saturating_add(1));
        let time = self.repository().now().0.max(after_last);
        let element = [&time.to_be_bytes(), &random::<8>(), value.bytes()].concat();
        self.edit(Edit::Insert(name.clone(), element.into()))?;
        earlier.truncate(earlier.len().saturating_sub(MESSAGES_MAX - 1));
        for oldest in earlier {
            self.edit(Edit::RemoveElement(name.clone(), oldest))?;
        }
        Ok(())
    }

    /// Returns the values of a list of messages, the oldest first, and removes them. Without a
    /// value, nothing is written. A value that no longer decodes, as after a rollback, is dropped
    /// with a warning.
    ///
    /// A signed-in user also gets the values that a post from another site has pushed.
    ///
    /// See the example of [`Messages`].
    ///
    /// # Errors
    /// The attribute is no list of messages.
    pub fn take_all<T, C: Codec<T>>(&self, key: Messages<T, C>) -> Result<Vec<T>> {
        let name = key.into_name();
        let mut elements = self.take_elements(&name)?;
        let guest = self.working().guest.clone();
        if let Some(guest) = guest {
            // Another site has started that session, and must not be able to fail this request.
            elements.extend(guest.take_elements(&name).unwrap_or_default());
            elements.sort();
        }
        let mut values = Vec::new();
        for element in &elements {
            let value = element.bytes().get(POSITION_BYTES..).unwrap_or_default();
            match decode::<T, C>(&name, &value.into()) {
                Ok(value) => values.push(value),
                // The error may quote the value.
                Err(_) => tracing::warn!(
                    "a message in {:?} does not decode as its present type, and is dropped",
                    name.as_str()
                ),
            }
        }
        Ok(values)
    }

    fn take_elements(&self, name: &AttributeName) -> Result<Vec<EncodedValue>> {
        let elements = self.elements(name)?;
        for element in &elements {
            self.edit(Edit::RemoveElement(name.clone(), element.clone()))?;
        }
        Ok(elements)
    }
}
