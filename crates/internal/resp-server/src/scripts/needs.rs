//! Finds what a script needs that Redis has and the port lacks. The answers come from the real
//! sandbox and the real parser of commands, so no list of the port's abilities can get out of date.

use std::collections::BTreeSet;

use bytes::Bytes;
use migration::Needs;
use resp::{Command, CommandError, Reply, Request, Script, script_digest};

use super::interpreter::Interpreter;
use super::source::Mentions;
use super::{ScriptError, commands};
use crate::refusals::redis_command;
use crate::server::Shared;

/// What Redis or Valkey gives to scripts besides `redis`, `cjson` and the core of Lua. Scripts also
/// mention names that no server has, as in `table.unpack or unpack`.
const EXTRAS_OF_REDIS: &str = "_G bit cmsgpack collectgarbage coroutine gcinfo getfenv load \
    loadstring newproxy os server setfenv string.dump string.gfind struct";

/// Most names that are looked up in the sandbox, and most needs of one script. A few are enough to
/// tell why a script fails.
const NEEDS_MAX: usize = 32;

/// Longer than each name in the libraries `redis` and `cjson`.
const FIELD_BYTES_MAX: usize = 32;

/// What a script needs by its text. Fails if no thread for scripts is free.
pub(crate) async fn needs_of(shared: &Shared, text: &Bytes) -> Result<Needs, ScriptError> {
    let wait_max = shared.replica.config().resp().wait_max;
    let worker = shared.scripts.workers.take(wait_max).await?;
    let mentions = Mentions::of(text);
    let (source, names) = (text.clone(), names_of_redis(&mentions));
    let lacking = worker.run(move |lua| lacking_in_sandbox(lua, &source, names)).await?;
    let mut needs =
        Needs { lacking: BTreeSet::new(), computes_commands: mentions.computes_commands };
    for need in lacking {
        add(&mut needs, need);
    }
    for call in &mentions.calls {
        // This number is also a valid name, value, score and time.
        let words = call.iter().map(|word| Bytes::copy_from_slice(word.unwrap_or(b"1")));
        check_command(&mut needs, words.collect());
    }
    for string in &mentions.strings {
        check_word(&mut needs, string);
    }
    Ok(needs)
}

/// Adds the commands that one run of the script may take from its arguments.
pub(crate) fn check_arguments(needs: &mut Needs, script: &Script) {
    for argument in &script.arguments {
        check_word(needs, argument);
    }
}

fn check_word(needs: &mut Needs, word: &[u8]) {
    if needs.computes_commands
        && word.len() <= FIELD_BYTES_MAX
        && let Some(name) = redis_command(&String::from_utf8_lossy(word).to_lowercase())
    {
        check_command(needs, vec![name.into()]);
    }
}

/// Other errors of the parser may come from the arguments that the text does not show.
fn check_command(needs: &mut Needs, words: Vec<Bytes>) {
    let Some(request) = Request::new(words) else { return };
    let name = String::from_utf8_lossy(&request.arguments()[0]).to_uppercase();
    match Command::parse(request) {
        Ok(command) if commands::is_forbidden(&command) => add(needs, name),
        Ok(_) => {}
        Err(CommandError::Unsupported(option)) => add(needs, option.to_owned()),
        Err(error) => {
            if let Some(name) = error.missing_command() {
                add(needs, name.to_uppercase());
            }
        }
    }
}

fn add(needs: &mut Needs, need: String) {
    if needs.lacking.len() < NEEDS_MAX {
        needs.lacking.insert(need);
    }
}

/// The global of Redis that a script has missed, by the message with which it has failed.
pub(crate) fn lacking_global(message: &str) -> Option<&'static str> {
    let (_, quoted) = message.split_once("nonexistent global variable '")?;
    let (name, _) = quoted.split_once('\'')?;
    EXTRAS_OF_REDIS.split_whitespace().find(|extra| *extra == name)
}

/// The globals and fields in a script that come from Redis, as Lua spells them.
fn names_of_redis(mentions: &Mentions<'_>) -> BTreeSet<String> {
    let is_extra = |name: &str| EXTRAS_OF_REDIS.split_whitespace().any(|extra| extra == name);
    let mut names = BTreeSet::new();
    for (global, field) in &mentions.globals {
        let global = String::from_utf8_lossy(global);
        if is_extra(&global) {
            names.insert(global.into_owned());
        } else if let Some(field) = field
            && field.len() <= FIELD_BYTES_MAX
        {
            let name = format!("{global}.{}", String::from_utf8_lossy(field));
            if global == "redis" || global == "cjson" || is_extra(&name) {
                names.insert(name);
            }
        }
    }
    names
}

/// The syntax of a script if the sandbox refuses that, and those of its `names` that the sandbox lacks.
fn lacking_in_sandbox(lua: &mut Interpreter, text: &[u8], names: BTreeSet<String>) -> Vec<String> {
    let mut lacking = Vec::new();
    if lua.check_syntax(text).is_err() {
        let syntax = if text.starts_with(b"#!") { "a first line with #!" } else { "its syntax" };
        lacking.push(syntax.to_owned());
    }
    for name in names.into_iter().take(NEEDS_MAX) {
        let test = format!("return {name} ~= nil").into_bytes();
        let digest = script_digest(&test);
        let script = Script { digest, text: None, keys: Vec::new(), arguments: Vec::new() };
        if !matches!(lua.run_without_port(&test, &script), Ok(Reply::Integer(1))) {
            lacking.push(name);
        }
    }
    lacking
}

#[cfg(test)]
mod tests {
    use replica::Replica;

    use super::*;
    use crate::Server;

    #[tokio::test]
    async fn bound_needs_max_and_field_bytes_max() {
        let server = Server::start(&Replica::local().await.unwrap(), None).unwrap();
        let long = format!("return redis.{}", "x".repeat(FIELD_BYTES_MAX + 1));
        assert!(needs_of(&server.0, &long.into()).await.unwrap().lacking.is_empty());
        let many: String = (0..=NEEDS_MAX).map(|it| format!("redis.call('no{it}') ")).collect();
        assert_eq!(needs_of(&server.0, &many.into()).await.unwrap().lacking.len(), NEEDS_MAX);
    }
}
