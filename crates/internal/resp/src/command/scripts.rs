//! Reads the commands for Lua scripts.

use std::fmt::Write as _;

use bytes::Bytes;
use sha1::{Digest as _, Sha1};

use super::arguments::{Arguments, integer};
use super::{Command, CommandError, KeyCommand, KeyspaceCommand, Parsed, Parser};

/// Longest text of a script. The scripts of locks and rate limiters have a few KiB.
pub const SCRIPT_BYTES_MAX: usize = 128 << 10;

/// The arguments of `EVAL` or `EVALSHA`.
#[derive(Clone, PartialEq, Eq)]
pub struct Script {
    /// The name of the script, in lower case.
    pub digest: String,
    /// `None` for `EVALSHA`.
    pub text: Option<Bytes>,
    /// `KEYS`
    pub keys: Vec<Bytes>,
    /// `ARGV`
    pub arguments: Vec<Bytes>,
}

pub(super) fn parser(command: &[u8]) -> Option<Parser> {
    let parser: Parser = match command {
        b"eval" => |it| {
            let text = text(it)?;
            call(script_digest(&text), Some(text), it)
        },
        b"evalsha" => |it| call(given_digest(&it.required()?), None, it),
        b"script" => script,
        _ => return None,
    };
    Some(parser)
}

/// The name that Redis gives a script: its SHA-1.
#[must_use]
pub fn script_digest(text: &[u8]) -> String {
    let mut digest = String::new();
    for byte in Sha1::digest(text) {
        // Writing to a string cannot fail.
        let _ = write!(digest, "{byte:02x}");
    }
    digest
}

/// An argument that is no SHA-1 becomes the empty name, which no script has.
fn given_digest(argument: &[u8]) -> String {
    match str::from_utf8(argument) {
        Ok(digest) if digest.len() == 40 => digest.to_ascii_lowercase(),
        Ok(_) | Err(_) => String::new(),
    }
}

fn text(arguments: &mut Arguments) -> Result<Bytes, CommandError> {
    let text = arguments.required()?;
    if text.len() <= SCRIPT_BYTES_MAX { Ok(text) } else { Err(CommandError::ScriptTooLong) }
}

fn call(digest: String, text: Option<Bytes>, arguments: &mut Arguments) -> Parsed {
    let count = match usize::try_from(integer(&arguments.required()?)?) {
        Ok(count) if count <= arguments.len() => count,
        Ok(_) | Err(_) => return Err(CommandError::KeyCount),
    };
    let mut script = Box::new(Script { digest, text, keys: Vec::new(), arguments: Vec::new() });
    for _ in 0..count {
        script.keys.push(arguments.name()?);
    }
    while let Some(argument) = arguments.optional() {
        script.arguments.push(argument);
    }
    Ok(match &script.keys[..] {
        [only] => Command::Key(only.clone(), KeyCommand::Script(script)),
        _ => Command::Keyspace(KeyspaceCommand::Script(script)),
    })
}

fn script(arguments: &mut Arguments) -> Parsed {
    let subcommand = arguments.subcommand()?;
    Ok(Command::Keyspace(match subcommand.as_bytes() {
        b"load" => KeyspaceCommand::ScriptLoad(text(arguments)?),
        b"exists" => {
            let digests = arguments.values()?;
            KeyspaceCommand::ScriptExists(digests.iter().map(|it| given_digest(it)).collect())
        }
        b"flush" => {
            arguments.skip_flush_option()?;
            KeyspaceCommand::ScriptFlush
        }
        _ => return Err(CommandError::UnknownSubcommand("script", subcommand.printable())),
    }))
}
