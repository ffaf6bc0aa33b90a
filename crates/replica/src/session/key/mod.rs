//! Typed keys: an attribute name with its value type and its merge behaviour, so that a call site
//! cannot choose the wrong one.

mod non_finite;

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::mem::take;

use serde::Serialize;
use serde::de::DeserializeOwned;
use session::{AttributeName, NameError};
use thiserror::Error;

/// Encodes values of a type to the bytes that are replicated, and decodes them.
///
/// Implement it to store a value in another format than JSON:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let replica = replica::Replica::local().await?;
/// # let session = replica.new_session();
/// use replica::{Codec, Register};
///
/// struct Utf8;
///
/// impl Codec<String> for Utf8 {
///     type Error = std::string::FromUtf8Error;
///
///     fn encode(value: &String) -> Result<Vec<u8>, Self::Error> {
///         Ok(value.as_bytes().to_vec())
///     }
///
///     fn decode(bytes: &[u8]) -> Result<String, Self::Error> {
///         String::from_utf8(bytes.to_vec())
///     }
/// }
///
/// const DRAFT: Register<String, Utf8> = Register::with_codec("draft");
///
/// session.set(DRAFT, "Dear Ada")?;
/// assert_eq!(session.get(DRAFT)?.as_deref(), Some("Dear Ada"));
/// # Ok(()) }
/// ```
///
/// During an upgrade, nodes with the old and the new release of a program serve the same sessions.
/// So a codec must read what the previous release wrote.
pub trait Codec<T> {
    /// Why a value cannot be encoded or decoded.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Encodes a value. A [`Set`] compares elements by their [normalized](Self::normalize) bytes.
    ///
    /// # Errors
    /// The value cannot be encoded.
    fn encode(value: &T) -> Result<Vec<u8>, Self::Error>;

    /// Decodes bytes that [`encode`](Self::encode) returned.
    ///
    /// # Errors
    /// The bytes are not a valid value.
    fn decode(bytes: &[u8]) -> Result<T, Self::Error>;

    /// Checks, before a write, that `value` can be read back from its encoded `bytes`.
    ///
    /// # Errors
    /// The bytes cannot be decoded, or would become another value.
    fn check(value: &T, bytes: &[u8]) -> Result<(), Self::Error> {
        let _ = value;
        Self::decode(bytes).map(drop)
    }

    /// Makes the bytes of equal values equal, if [`encode`](Self::encode) does not. The result is
    /// only compared, never stored.
    #[must_use]
    fn normalize(bytes: Vec<u8>) -> Vec<u8> {
        bytes
    }
}

/// The default [`Codec`]: stores a value as JSON, with serde.
///
/// Other programs can read it, and it tolerates added and removed fields. This is not axum's
/// extractor of the same name.
#[derive(Debug)]
pub struct Json;

/// Why [`Json`] failed. It says where, but not what: errors are logged, and values are private.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum JsonError {
    /// A value of this type cannot be written as JSON, for example a map whose keys are not
    /// strings.
    #[error("this type cannot be represented as JSON")]
    Encode,
    /// The stored JSON does not fit the type.
    #[error("the JSON does not match the type at line {line}, column {column}")]
    Decode {
        /// Counted from 1.
        line: usize,
        /// In bytes.
        column: usize,
    },
    /// JSON stores NaN and infinity as `null`, which this type would read as something else.
    #[error("JSON has no NaN and no infinity: store a finite number, or use another codec")]
    NotFinite,
}

impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    type Error = JsonError;

    fn encode(value: &T) -> Result<Vec<u8>, JsonError> {
        serde_json::to_vec(value).map_err(|_| JsonError::Encode)
    }

    fn decode(bytes: &[u8]) -> Result<T, JsonError> {
        serde_json::from_slice(bytes)
            .map_err(|error| JsonError::Decode { line: error.line(), column: error.column() })
    }

    fn check(value: &T, bytes: &[u8]) -> Result<(), JsonError> {
        let read: T = Self::decode(bytes)?;
        let has_null = bytes.windows(4).any(|word| word == b"null");
        if has_null && non_finite::count(&read) < non_finite::count(value) {
            return Err(JsonError::NotFinite);
        }
        Ok(())
    }

    fn normalize(bytes: Vec<u8>) -> Vec<u8> {
        if bytes.contains(&b'{') { sort_objects(&bytes) } else { bytes }
    }
}

/// Sorts the members of all objects in compact JSON. `serde_json::Value` could do it, but rounds
/// large integers, so that different elements would become equal.
fn sort_objects(json: &[u8]) -> Vec<u8> {
    // For each open bracket: the text up to it, and the members after it that are complete.
    let mut open: Vec<(Vec<u8>, Vec<Vec<u8>>)> = Vec::new();
    let mut text = Vec::new();
    let mut is_in_string = false;
    let mut bytes = json.iter().copied();
    while let Some(byte) = bytes.next() {
        is_in_string ^= byte == b'"';
        match (byte, open.last_mut()) {
            (b'\\', _) => text.extend([byte].into_iter().chain(bytes.next())),
            _ if is_in_string => text.push(byte),
            (b'{' | b'[', _) => {
                text.push(byte);
                open.push((take(&mut text), Vec::new()));
            }
            (b',', Some((_, members))) => members.push(take(&mut text)),
            (b'}' | b']', _) => {
                let (before, mut members) = open.pop().unwrap_or_default();
                members.push(text);
                if byte == b'}' {
                    members.sort();
                }
                text = [before, members.join(&b','), vec![byte]].concat();
            }
            _ => text.push(byte),
        }
    }
    text
}

/// Stores bytes unchanged, for values that are already encoded.
#[derive(Debug)]
pub struct Raw;

impl Codec<Vec<u8>> for Raw {
    type Error = std::convert::Infallible;

    fn encode(value: &Vec<u8>) -> Result<Vec<u8>, Self::Error> {
        Ok(value.clone())
    }

    fn decode(bytes: &[u8]) -> Result<Vec<u8>, Self::Error> {
        Ok(bytes.to_vec())
    }
}

/// What can be stored under a key for values of type `T`: a `T`, a `&T`, and a `&str` for a
/// `String`.
///
/// The standard traits cannot express this: with `Into<T>`, a number would need its type
/// (`set(AGE, 42_u64)`).
#[diagnostic::on_unimplemented(message = "the key is for values of type `{T}`, not `{Self}`")]
pub trait IntoValue<T> {
    /// Returns the value, borrowed if possible.
    fn into_value(self) -> impl Borrow<T>;
}

impl<T> IntoValue<T> for T {
    fn into_value(self) -> impl Borrow<T> {
        self
    }
}

impl<T> IntoValue<T> for &T {
    fn into_value(self) -> impl Borrow<T> {
        self
    }
}

impl IntoValue<String> for &str {
    fn into_value(self) -> impl Borrow<String> {
        self.to_owned()
    }
}

/// A [`Register`], a [`Counter`], a [`Set`] or [`Messages`]:
/// [`Session::remove`](crate::Session::remove) takes any of them.
///
/// ```
/// use replica::{Counter, Key};
///
/// assert_eq!(Counter::new("visits").into_name().as_str(), "visits");
/// ```
///
/// You need this trait only to read the name of a key, or to write a function for all kinds.
/// Other types cannot implement it.
pub trait Key: sealed::Sealed {
    /// The name of the attribute.
    fn into_name(self) -> AttributeName;
}

mod sealed {
    /// Prevents implementations of [`super::Key`] outside of this module.
    #[allow(unnameable_types, reason = "that is what seals it")]
    pub trait Sealed {}
    impl<T, C> Sealed for super::Register<T, C> {}
    impl<T, C> Sealed for super::Set<T, C> {}
    impl<T, C> Sealed for super::Messages<T, C> {}
    impl Sealed for super::Counter {}
}

macro_rules! key {
    ($(#[$doc:meta])* $key:ident<T, C>) => {
        $(#[$doc])*
        pub struct $key<T, C = Json> {
            name: AttributeName,
            of: PhantomData<fn() -> (T, C)>,
        }

        impl<T> $key<T> {
            /// A key with this name; values are stored as JSON.
            ///
            /// See the example [above](#example).
            ///
            /// # Panics
            /// The name is empty or longer than 128 bytes. In a constant this is a compile error.
            #[must_use]
            pub const fn new(name: &'static str) -> Self {
                Self::with_codec(name)
            }

            /// A key whose name is only known at run time; values are stored as JSON.
            ///
            /// See the example of [`Counter::named`].
            ///
            /// # Errors
            /// The name is empty or longer than 128 bytes.
            pub fn named(name: impl AsRef<str>) -> Result<Self, NameError> {
                Ok(Self { name: AttributeName::new(name.as_ref())?, of: PhantomData })
            }
        }

        impl<T, C> $key<T, C> {
            /// A key with this name; values are encoded by the codec `C`.
            ///
            /// See the example of [`Codec`].
            ///
            /// # Panics
            /// As for [`new`](Self::new).
            #[must_use]
            pub const fn with_codec(name: &'static str) -> Self {
                Self { name: AttributeName::from_static(name), of: PhantomData }
            }
        }

        impl<T, C> Key for $key<T, C> {
            fn into_name(self) -> AttributeName {
                self.name
            }
        }

        impl<T, C> Clone for $key<T, C> {
            fn clone(&self) -> Self {
                Self { name: self.name.clone(), of: PhantomData }
            }
        }

        impl<T, C> std::fmt::Debug for $key<T, C> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_tuple(stringify!($key)).field(&self.name).finish()
            }
        }
    };
}

key! {
    /// Names one value in a session, such as a theme or an address, and gives it a type.
    ///
    /// # Example
    ///
    /// Declare the key as a constant, and pass it to the methods of [`Session`](crate::Session).
    /// The value can have any type that serde can write and read.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// use replica::Register;
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Default, Serialize, Deserialize)]
    /// struct Address {
    ///     city: String,
    /// }
    ///
    /// const ADDRESS: Register<Address> = Register::new("address");
    ///
    /// session.set(ADDRESS, Address { city: "London".into() })?;
    /// assert_eq!(session.get(ADDRESS)?.unwrap_or_default().city, "London");
    ///
    /// session.remove(ADDRESS)?;
    /// assert!(session.get(ADDRESS)?.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// # Parallel requests
    ///
    /// The last write wins. So if two requests each `get` the value, change it and `set` it, one
    /// change is lost. To keep both, use [`Session::update`](crate::Session::update), a [`Counter`]
    /// or a [`Set`]. Writes to different keys never overwrite each other.
    ///
    /// # Changing the type
    ///
    /// Values are stored as JSON, unless you choose another [`Codec`], and they outlive a deploy.
    /// Give a new field `#[serde(default)]`, and give a new type a new name.
    Register<T, C>
}

key! {
    /// Names a collection of distinct values in a session, such as the articles in a cart.
    ///
    /// # Example
    ///
    /// Declare the key as a constant, and pass it to the methods of [`Session`](crate::Session):
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// use replica::Set;
    ///
    /// const CART: Set<u64> = Set::new("cart");
    ///
    /// session.insert(CART, 17)?;
    /// session.insert(CART, 42)?;
    /// session.insert(CART, 42)?; // is there already
    /// assert_eq!(session.items(CART)?, [17, 42]);
    ///
    /// session.withdraw(CART, 17)?; // takes one element out
    /// assert!(!session.contains(CART, 17)?);
    ///
    /// session.remove(CART)?; // empties the set
    /// assert!(session.items(CART)?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// For a cart with quantities, keep a `BTreeMap<u64, u32>` in a [`Register`], and change it with
    /// [`Session::update`](crate::Session::update).
    ///
    /// # Parallel requests
    ///
    /// The insertions of all requests are kept. If one request inserts an element while another
    /// withdraws it, the element stays.
    ///
    /// # Order and equality
    ///
    /// Elements are sorted by their encoded bytes, so in JSON 10 comes before 9.
    ///
    /// Two elements are equal if the codec encodes them equally, after decoding what is stored. In
    /// JSON the order of a map does not matter, but that of a list does: inside of an element, use
    /// a `BTreeSet` and not a `HashSet`.
    Set<T, C>
}

key! {
    /// Names a list of values that wait for the next page, such as "Your address is saved."
    ///
    /// # Example
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// use replica::Messages;
    ///
    /// const NOTICES: Messages<String> = Messages::new("notices");
    ///
    /// // Before a redirect:
    /// session.push(NOTICES, "Saved.")?;
    /// session.push(NOTICES, "A mail is on its way.")?;
    ///
    /// // On the next page:
    /// assert_eq!(session.take_all(NOTICES)?, ["Saved.", "A mail is on its way."]);
    /// assert!(session.take_all(NOTICES)?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// The values keep their order, and may repeat. The list holds the latest
    /// [`MESSAGES_MAX`](crate::limits::MESSAGES_MAX) of them.
    ///
    /// # Parallel requests
    ///
    /// The values of all requests are kept, and a request removes only those that it has returned.
    /// Two pages that load at the same time may both show a value.
    Messages<T, C>
}

/// Names a number in a session to which requests add, such as a count of visits.
///
/// # Example
///
/// Declare the key as a constant, and pass it to the methods of [`Session`](crate::Session):
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let replica = replica::Replica::local().await?;
/// # let session = replica.new_session();
/// use replica::Counter;
///
/// const VISITS: Counter = Counter::new("visits");
///
/// assert_eq!(session.add(VISITS, 3)?, 3); // a counter starts at 0
/// assert_eq!(session.add(VISITS, -1)?, 2);
///
/// session.reset(VISITS)?;
/// assert_eq!(session.count(VISITS)?, 0);
/// # Ok(()) }
/// ```
///
/// # Parallel requests
///
/// The additions of all requests are summed, on whichever nodes they run. But parallel requests can
/// get the same number from `add`, so a counter gives no unique ids and enforces no exact limit.
#[derive(Clone, Debug)]
pub struct Counter {
    name: AttributeName,
}

impl Counter {
    /// A counter with this name.
    ///
    /// See the example of [`Counter`].
    ///
    /// # Panics
    /// The name is empty or longer than 128 bytes. In a constant this is a compile error.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name: AttributeName::from_static(name) }
    }

    /// A counter whose name is only known at run time.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// let section = "sports";
    /// let views = replica::Counter::named(format!("views.{section}"))?;
    /// session.add(views.clone(), 2)?;
    /// assert_eq!(session.count(views)?, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// Each name counts towards `session.attributes_max` (320), even after you remove the counter.
    /// So take the names from a short list.
    ///
    /// # Errors
    /// The name is empty or longer than 128 bytes.
    pub fn named(name: impl AsRef<str>) -> Result<Self, NameError> {
        Ok(Self { name: AttributeName::new(name.as_ref())? })
    }
}

impl Key for Counter {
    fn into_name(self) -> AttributeName {
        self.name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_sorted_and_nothing_else() {
        let json = r#"[2,1,{"b":{"y":"},\"[","x":[]},"a":"\\"},{}]"#;
        let sorted = r#"[2,1,{"a":"\\","b":{"x":[],"y":"},\"["}},{}]"#;
        assert_eq!(sort_objects(json.as_bytes()), sorted.as_bytes());
    }

    #[test]
    fn dynamic_names_are_checked_at_run_time() {
        assert!(Register::<u8>::named("").is_err());
        assert!(Counter::named("x".repeat(129)).is_err());
        let (late, early) = (Set::<u8>::named("cart").unwrap(), Set::<u8>::new("cart"));
        assert_eq!(late.into_name(), early.into_name());
        assert_eq!(format!("{:?}", Register::<u8, Raw>::with_codec("a")), "Register(\"a\")");
    }
}
