//! `cjson.encode`, which writes the same bytes as Redis: a script may compare them with a stored text.

use std::io;

use mlua::{Integer, LuaString, Table, Value};
use serde::ser::{Error as _, Serialize, SerializeMap as _, SerializeSeq as _, Serializer};
use serde_json::ser::Formatter;

use super::{Caller, Limit, Meter};
use crate::limits::SCRIPT_MEMORY_BYTES_MAX;

/// Most tables within each other, as many as `serde_json` decodes. A table may contain itself.
const DEPTH_MAX: usize = 127;

/// As in Redis, a longer array must have a value in at least half of its places.
const SPARSE_LENGTH_MAX: Integer = 10;

pub(super) fn encode(caller: Caller<'_>, value: Value) -> serde_json::Result<Value> {
    let output = Output { meter: caller.meter, bytes: Vec::new() };
    let mut serializer = serde_json::Serializer::with_formatter(output, caller);
    Nested { caller, value, depth: 0 }.serialize(&mut serializer)?;
    caller.limited(caller.lua.create_string(serializer.into_inner().bytes)).map(Value::String)
}

/// A value to encode, and the number of tables around it.
struct Nested<'a> {
    caller: Caller<'a>,
    value: Value,
    depth: usize,
}

impl Serialize for Nested<'_> {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other types depend on features of mlua"
    )]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.caller.meter.check().map_err(S::Error::custom)?;
        let problem = match &self.value {
            // `cjson.null` is the only light userdata that a script can reach.
            Value::Nil | Value::LightUserData(_) => return serializer.serialize_unit(),
            Value::Boolean(value) => return serializer.serialize_bool(*value),
            Value::Integer(number) => return serializer.serialize_f64(*number as f64),
            Value::Number(number) if number.is_finite() => {
                return serializer.serialize_f64(*number);
            }
            Value::Number(_) => "must not be NaN or Inf",
            Value::String(text) => match text.to_str() {
                Ok(text) => return serializer.serialize_str(&text),
                Err(_) => "must be UTF-8",
            },
            Value::Table(table) if self.depth < DEPTH_MAX => {
                return self.serialize_table(table, serializer);
            }
            Value::Table(_) => "excessive nesting",
            _ => "type not supported",
        };
        Err(S::Error::custom(format!("Cannot serialise {}: {problem}", self.value.type_name())))
    }
}

impl Nested<'_> {
    /// A table is an array if it has keys, and all of them are whole numbers from 1 up.
    fn serialize_table<S: Serializer>(
        &self,
        table: &Table,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut count = 0;
        let mut length = 0;
        for pair in table.pairs::<Value, Value>() {
            let Value::Integer(index @ 1..) = pair.map_err(S::Error::custom)?.0 else {
                return self.serialize_object(table, serializer);
            };
            count += 1;
            length = length.max(index);
        }
        if count == 0 {
            return self.serialize_object(table, serializer);
        }
        if length > SPARSE_LENGTH_MAX.max(2 * count) {
            return Err(S::Error::custom("Cannot serialise table: excessively sparse array"));
        }
        let mut array = serializer.serialize_seq(None)?;
        for index in 1..=length {
            let item = table.raw_get(index).map_err(S::Error::custom)?;
            array.serialize_element(&self.inner(item))?;
        }
        array.end()
    }

    fn serialize_object<S: Serializer>(
        &self,
        table: &Table,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for pair in table.pairs::<Value, Value>() {
            let (name, value) = pair.map_err(S::Error::custom)?;
            if !matches!(name, Value::String(_) | Value::Integer(_) | Value::Number(_)) {
                return Err(S::Error::custom(
                    "Cannot serialise table: table key must be a number or string",
                ));
            }
            object.serialize_entry(&self.inner(name), &self.inner(value))?;
        }
        object.end()
    }

    const fn inner(&self, value: Value) -> Self {
        Self { caller: self.caller, value, depth: self.depth + 1 }
    }
}

impl Formatter for Caller<'_> {
    /// Both Lua and `cjson` write 14 digits.
    fn write_f64<W: ?Sized + io::Write>(&mut self, writer: &mut W, number: f64) -> io::Result<()> {
        let text: serde_json::Result<LuaString> =
            self.limited(self.lua.unpack(Value::Number(number)));
        writer.write_all(&text?.as_bytes())
    }

    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        text: &str,
    ) -> io::Result<()> {
        for part in text.as_bytes().split_inclusive(|byte| matches!(byte, b'/' | 0x7f)) {
            let (plain, escape) = match part {
                [plain @ .., b'/'] => (plain, r"\/"),
                [plain @ .., 0x7f] => (plain, r"\u007f"),
                plain => (plain, ""),
            };
            writer.write_all(plain)?;
            writer.write_all(escape.as_bytes())?;
        }
        Ok(())
    }
}

/// The encoded text, in which one table or string may occur many times.
struct Output<'a> {
    meter: &'a Meter,
    bytes: Vec<u8>,
}

impl io::Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + bytes.len() > SCRIPT_MEMORY_BYTES_MAX {
            self.meter.stop(Limit::Memory);
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
