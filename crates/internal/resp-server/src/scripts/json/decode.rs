//! `cjson.decode`, which builds the values of Lua while it reads.

use std::fmt;

use mlua::{LuaString, Value};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::Caller;

pub(super) fn decode(caller: Caller<'_>, text: Value) -> serde_json::Result<Value> {
    let text: LuaString = caller.limited::<_, serde_json::Error>(caller.lua.unpack(text))?;
    let bytes = text.as_bytes();
    let mut deserializer = serde_json::Deserializer::from_slice(&bytes);
    let value = caller.deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(value)
}

impl<'de> DeserializeSeed<'de> for Caller<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.limited(self.meter.check())?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Caller<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        self.limited(self.lua.create_string(text)).map(Value::String)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let table = self.limited(self.lua.create_table())?;
        while let Some(item) = items.next_element_seed(self)? {
            self.limited(table.raw_push(item))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let table = self.limited(self.lua.create_table())?;
        while let Some((name, value)) = fields.next_entry_seed(self, self)? {
            self.limited(table.raw_set(name, value))?;
        }
        Ok(Value::Table(table))
    }
}
