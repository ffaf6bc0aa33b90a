//! Strict deserialization: a fraction is not an integer, and a number is not a string. The text
//! of an environment variable is parsed as the expected type, and so is a quoted number or boolean,
//! as templates write them. Outside of `[app]`, the name of a choice may have any letter case, and
//! any separator between its words.
//!
//! The conversion of the `config` crate rounds 1.5 to 2, reads `"yes"` as 1 and an empty list in
//! the environment as a list with one empty string, and its errors do not name the key.

use std::fmt::Display;
use std::str::FromStr;

use ::config::{Map, Value, ValueKind};
use serde::de::value::{MapAccessDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, Expected, IntoDeserializer, MapAccess,
    Unexpected, Visitor,
};
use serde::forward_to_deserialize_any;
use thiserror::Error;

use super::error::{Fault, Problem};
use super::source::{Layers, is_variable, sorted, table_of};

/// Reads `value`, the value of `key` in `layers`.
pub(super) fn read<T: DeserializeOwned>(
    layers: &Layers,
    key: &str,
    value: &Value,
) -> Result<T, Box<Problem>> {
    T::deserialize(Strict { value, is_nested: false }).map_err(|StrictError { path, fault }| {
        let key = format!("{key}{path}");
        // The value of an unknown key may be a secret.
        let shown = layers.shown(&key).filter(|_| !matches!(*fault, Fault::UnknownKey { .. }));
        Box::new(layers.problem(&key, shown, *fault))
    })
}

#[derive(Debug, Error)]
#[error("{path} {fault}")]
struct StrictError {
    /// The keys that lead to the problem, each after a dot.
    path: String,
    fault: Box<Fault>,
}

impl StrictError {
    fn new(fault: Fault) -> Self {
        Self { path: String::new(), fault: Box::new(fault) }
    }

    /// The same error as seen from the table that contains `name`.
    fn within(self, name: &str) -> Self {
        Self { path: format!(".{name}{}", self.path), ..self }
    }
}

impl de::Error for StrictError {
    fn custom<T: Display>(message: T) -> Self {
        Self::new(Fault::App(message.to_string()))
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(Fault::must_be(plain(&expected.to_string())))
    }

    fn invalid_value(unexpected: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(unexpected, expected)
    }

    fn unknown_variant(_: &str, variants: &'static [&'static str]) -> Self {
        let quoted: Vec<String> = variants.iter().map(|variant| format!("{variant:?}")).collect();
        let expected = match quoted.as_slice() {
            [others @ .., last] if !others.is_empty() => format!("{} or {last}", others.join(", ")),
            _ => quoted.concat(),
        };
        Self::new(Fault::Type { expected })
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        let nearest = super::nearest::nearest(field, expected.iter().copied());
        Self::new(Fault::UnknownKey { nearest: nearest.map(str::to_owned) }).within(field)
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(Fault::MissingApp).within(field)
    }
}

/// Translates the type names of serde to plain English.
fn plain(expected: &str) -> &str {
    match expected {
        "u8" | "u16" | "u32" | "u64" | "u128" | "usize" => "a non-negative integer",
        "i8" | "i16" | "i32" | "i64" | "i128" | "isize" => "an integer",
        "f32" | "f64" => "a number",
        "a boolean" => "true or false",
        "a string" => "a quoted string",
        "a duration" => "a duration with its unit, such as \"10ms\", \"30s\", \"30m\" or \"24h\"",
        other => other,
    }
}

/// The only variant that `typed` spells, or else `typed` itself.
fn choice<'a>(typed: &'a str, variants: &[&'a str]) -> &'a str {
    let letters = |name: &str| name.trim().replace(['-', '_', ' '], "").to_ascii_lowercase();
    let mut same = variants.iter().filter(|variant| letters(variant) == letters(typed));
    match (same.next(), same.next()) {
        (Some(variant), None) => variant,
        _ => typed,
    }
}

struct Strict<'a> {
    value: &'a Value,
    /// True inside of a table, as in `[app]`. There a choice must be spelled exactly: another
    /// spelling may already mean something, such as the variant with `#[serde(other)]`.
    is_nested: bool,
}

impl<'a> Strict<'a> {
    const fn nested(value: &'a Value) -> Self {
        Self { value, is_nested: true }
    }

    /// The text of a variable, which has no type of its own.
    fn variable(&self) -> Option<&str> {
        let ValueKind::String(text) = &self.value.kind else { return None };
        is_variable(self.value).then(|| text.trim())
    }

    /// A string parsed as the number `T`, if possible. A quoted one stays a string for a type of the
    /// application, which may want just that.
    fn parsed<T: FromStr>(&self, expected: &dyn Expected) -> Option<T> {
        let ValueKind::String(text) = &self.value.kind else { return None };
        let expected = expected.to_string();
        let is_of_serde = plain(&expected) != expected;
        if is_of_serde || is_variable(self.value) { text.trim().parse().ok() } else { None }
    }

    fn table<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, StrictError> {
        match table_of(self.value) {
            Some(table) => visitor.visit_map(Entries::new(table)),
            None => Err(de::Error::invalid_type(Unexpected::Other("a single value"), &visitor)),
        }
    }
}

impl IntoDeserializer<'_, StrictError> for Strict<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! parse_number {
    ($($method:ident $number:ty => $visit:ident),* $(,)?) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, StrictError> {
            match self.parsed::<$number>(&visitor) {
                Some(number) => visitor.$visit(number),
                None => self.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for Strict<'_> {
    type Error = StrictError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, StrictError> {
        match &self.value.kind {
            ValueKind::Nil => visitor.visit_unit(),
            ValueKind::Boolean(value) => visitor.visit_bool(*value),
            ValueKind::I64(number) => visitor.visit_i64(*number),
            ValueKind::I128(number) => visitor.visit_i128(*number),
            ValueKind::U64(number) => visitor.visit_u64(*number),
            ValueKind::U128(number) => visitor.visit_u128(*number),
            ValueKind::Float(number) => visitor.visit_f64(*number),
            ValueKind::String(text) => visitor.visit_str(text),
            ValueKind::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(items.iter().map(Strict::nested)))
            }
            ValueKind::Table(_) => self.table(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, StrictError> {
        let ValueKind::String(text) = &self.value.kind else {
            return self.deserialize_any(visitor);
        };
        match text.trim().to_ascii_lowercase().parse() {
            Ok(value) => visitor.visit_bool(value),
            Err(_) => self.deserialize_any(visitor),
        }
    }

    parse_number! {
        deserialize_i8 i64 => visit_i64,
        deserialize_i16 i64 => visit_i64,
        deserialize_i32 i64 => visit_i64,
        deserialize_i64 i64 => visit_i64,
        deserialize_i128 i128 => visit_i128,
        deserialize_u8 u64 => visit_u64,
        deserialize_u16 u64 => visit_u64,
        deserialize_u32 u64 => visit_u64,
        deserialize_u64 u64 => visit_u64,
        deserialize_u128 u128 => visit_u128,
        deserialize_f32 f64 => visit_f64,
        deserialize_f64 f64 => visit_f64,
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, StrictError> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, StrictError> {
        visitor.visit_newtype_struct(self)
    }

    /// A list in a variable is separated by commas. An empty string is an empty list.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, StrictError> {
        let Some(text) = self.variable() else { return self.deserialize_any(visitor) };
        let origin = self.value.origin().map(str::to_owned);
        let parts = text.split(',').map(str::trim).filter(|_| !text.is_empty());
        let items: Vec<Value> = parts.map(|part| Value::new(origin.as_ref(), part)).collect();
        visitor.visit_seq(SeqDeserializer::new(items.iter().map(Strict::nested)))
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, StrictError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, StrictError> {
        self.table(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, StrictError> {
        self.table(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, StrictError> {
        if let ValueKind::String(name) = &self.value.kind {
            let name = if self.is_nested { name.as_str() } else { choice(name, variants) };
            visitor.visit_enum(StrDeserializer::new(name))
        } else if let Some(table) = table_of(self.value) {
            visitor.visit_enum(MapAccessDeserializer::new(Entries::new(table)))
        } else {
            Err(de::Error::unknown_variant("", variants))
        }
    }

    forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct tuple_struct identifier ignored_any
    }
}

/// The entries of a table that were not read yet, in reverse order.
struct Entries<'a>(Vec<(&'a String, &'a Value)>);

impl<'a> Entries<'a> {
    fn new(table: &'a Map<String, Value>) -> Self {
        Self(sorted(table).into_iter().rev().collect())
    }
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = StrictError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, StrictError> {
        self.0.last().map(|(name, _)| seed.deserialize(StrDeserializer::new(name))).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<S::Value, StrictError> {
        let Some((name, value)) = self.0.pop() else {
            return Err(de::Error::custom("a value was asked for after the last key"));
        };
        seed.deserialize(Strict::nested(value)).map_err(|error| error.within(name))
    }
}
