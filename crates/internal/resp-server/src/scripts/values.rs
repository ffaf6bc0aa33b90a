//! Converts between the values of Lua and the protocol, as Redis does for scripts in RESP2.

use bytes::Bytes;
use mlua::{Lua, LuaString, Table, Value};
use resp::{Reply, Request, Score};

use super::{Limit, ScriptError};
use crate::limits::{BUFFERED_BYTES_MAX, COMMAND_BYTES_MAX};

/// Most tables within each other in a reply. A table may contain itself.
const DEPTH_MAX: usize = 32;

/// A longer status or error of a script is cut off.
const LINE_BYTES_MAX: usize = 1 << 10;

/// `KEYS` or `ARGV`.
pub(super) fn strings(lua: &Lua, strings: &[Bytes]) -> mlua::Result<Table> {
    let list = lua.create_table_with_capacity(strings.len(), 0)?;
    for string in strings {
        list.raw_push(lua.create_string(string)?)?;
    }
    Ok(list)
}

/// The command in a list of strings; `None` if it is too large. The list may repeat a long string.
pub(super) fn to_request(list: &Table) -> mlua::Result<Option<Request>> {
    let mut arguments = Vec::new();
    let mut bytes = 0;
    for argument in list.sequence_values::<LuaString>() {
        let argument = argument?.as_bytes();
        bytes += argument.len();
        if bytes > COMMAND_BYTES_MAX {
            return Ok(None);
        }
        arguments.push(Bytes::copy_from_slice(&argument));
    }
    Ok(Request::new(arguments))
}

/// The reply to a command, as the script sees it.
pub(super) fn from_reply(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    let mut items = Vec::new();
    match reply {
        Reply::Null => return Ok(Value::Boolean(false)),
        Reply::Integer(number) => return Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) => return lua.create_string(bytes).map(Value::String),
        Reply::Text(text) => return lua.create_string(text).map(Value::String),
        Reply::Score(score) => return lua.create_string(score.to_string()).map(Value::String),
        Reply::Status(word) => return tagged(lua, "ok", word),
        Reply::StatusText(text) => return tagged(lua, "ok", &text),
        Reply::Error(text) => return tagged(lua, "err", &text),
        Reply::Array(list) | Reply::Set(list) | Reply::Push(list) => items = list,
        Reply::Map(pairs) => {
            for (name, value) in pairs {
                items.extend([name, value]);
            }
        }
        Reply::Scored(members) => {
            for (member, score) in members {
                items.extend([Reply::Bulk(member), Reply::Score(score)]);
            }
        }
    }
    let list = lua.create_table_with_capacity(items.len(), 0)?;
    for item in items {
        list.raw_push(from_reply(lua, item)?)?;
    }
    Ok(Value::Table(list))
}

fn tagged(lua: &Lua, tag: &str, text: &str) -> mlua::Result<Value> {
    lua.create_table_from([(tag, text)]).map(Value::Table)
}

/// The result of a script, as its client sees it.
pub(super) fn to_reply(value: &Value) -> Result<Reply, ScriptError> {
    let mut bytes = 0;
    convert(value, 0, &mut bytes)
}

/// `bytes` sums up the memory of the reply, in which one table or string may occur many times.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other types depend on features of mlua")]
fn convert(value: &Value, depth: usize, bytes: &mut usize) -> Result<Reply, ScriptError> {
    *bytes += size_of::<Reply>();
    if let Value::String(string) = value {
        *bytes += string.as_bytes().len();
    }
    if depth > DEPTH_MAX || *bytes > BUFFERED_BYTES_MAX {
        return Err(Limit::Size.into());
    }
    Ok(match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::String(string) => string.as_bytes().to_vec().into(),
        Value::Table(table) => convert_table(table, depth, bytes)?,
        _ => Reply::Null,
    })
}

fn convert_table(table: &Table, depth: usize, bytes: &mut usize) -> Result<Reply, ScriptError> {
    if let Value::String(text) = table.raw_get("err")? {
        *bytes += LINE_BYTES_MAX;
        return Ok(Reply::Error(line(&text).into()));
    }
    if let Value::String(text) = table.raw_get("ok")? {
        *bytes += LINE_BYTES_MAX;
        return Ok(Reply::StatusText(line(&text)));
    }
    if let Some(reply) = convert_typed(table, depth, bytes)? {
        return Ok(reply);
    }
    let mut items = Vec::new();
    for item in table.sequence_values::<Value>() {
        items.push(convert(&item?, depth + 1, bytes)?);
    }
    Ok(Reply::Array(items))
}

/// The reply for a table that names a type of RESP3, such as `{double = 1.5}`. The port sends a big
/// number and a verbatim string as plain strings.
fn convert_typed(
    table: &Table,
    depth: usize,
    bytes: &mut usize,
) -> Result<Option<Reply>, ScriptError> {
    let double: Value = table.raw_get("double")?;
    if let Value::Integer(number) = double {
        return Ok(Some(Reply::Score(Score(number as f64))));
    }
    if let Value::Number(number) = double {
        return Ok(Some(Reply::Score(Score(number))));
    }
    if let digits @ Value::String(_) = table.raw_get("big_number")? {
        return convert(&digits, depth, bytes).map(Some);
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let text @ Value::String(_) = verbatim.raw_get("string")?
    {
        return convert(&text, depth, bytes).map(Some);
    }
    if let Value::Table(map) = table.raw_get("map")? {
        let mut pairs = Vec::new();
        for pair in map.pairs::<Value, Value>() {
            let (name, value) = pair?;
            pairs.push((convert(&name, depth + 1, bytes)?, convert(&value, depth + 1, bytes)?));
        }
        return Ok(Some(Reply::Map(pairs)));
    }
    if let Value::Table(set) = table.raw_get("set")? {
        let mut members = Vec::new();
        for pair in set.pairs::<Value, Value>() {
            members.push(convert(&pair?.0, depth + 1, bytes)?);
        }
        return Ok(Some(Reply::Set(members)));
    }
    Ok(None)
}

/// The text of a status or an error.
pub(super) fn line(text: &LuaString) -> String {
    let text = text.as_bytes();
    String::from_utf8_lossy(&text[..text.len().min(LINE_BYTES_MAX)]).into_owned()
}
