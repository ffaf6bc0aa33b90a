//! The library `cjson`. It converts value by value, so that the limits of the script cover its time
//! and memory.

mod decode;
mod encode;

use std::rc::Rc;

use mlua::{Function, Lua, Table, Value};
use serde::de;

use super::Limit;
use super::interpreter::Meter;

/// Its functions return a value, or `nil` and a message that `sandbox.lua` raises.
pub(super) fn library(lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<Table> {
    let library = lua.create_table_from([("null", Value::NULL)])?;
    library.raw_set("decode", function(lua, meter.clone(), decode::decode)?)?;
    library.raw_set("encode", function(lua, meter.clone(), encode::encode)?)?;
    Ok(library)
}

fn function(
    lua: &Lua,
    meter: Rc<Meter>,
    convert: fn(Caller<'_>, Value) -> serde_json::Result<Value>,
) -> mlua::Result<Function> {
    lua.create_function(move |lua, value: Value| {
        Ok(convert(Caller { lua, meter: &meter }, value).map_err(|error| error.to_string()))
    })
}

/// The script that has called `cjson`. It can catch an error of its JSON, but no reached limit.
#[derive(Clone, Copy)]
struct Caller<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
}

impl Caller<'_> {
    /// Stops the script if Lua has no memory left, which must not pass for invalid JSON.
    fn limited<T, E: de::Error>(self, result: mlua::Result<T>) -> Result<T, E> {
        if let Err(mlua::Error::MemoryError(_)) = result {
            self.meter.stop(Limit::Memory);
        }
        result.map_err(E::custom)
    }
}
