//! Requests become typed commands, or the errors of Redis.

use bytes::Bytes;
use resp::{
    Command, CommandError, Condition, Expiry, KeyCommand, KeyspaceCommand, NAME_BYTES_MAX,
    Protocol, Reply, RequestParser, SCRIPT_BYTES_MAX, SetExpiry,
};

fn parse_words<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Command, CommandError> {
    let words = words.into_iter().map(|word| Reply::Bulk(word.to_owned().into()));
    let mut input = Vec::new();
    Reply::Array(words.collect()).encode(Protocol::Resp2, &mut input);
    let request = RequestParser::default().parse(&mut &input[..], usize::MAX);
    Command::parse(request.expect("it is valid").expect("it is complete"))
}

fn parse(line: &str) -> Result<Command, CommandError> {
    parse_words(line.split(' '))
}

fn error(line: &str) -> String {
    parse(line).err().map(|error| error.to_string()).unwrap_or_default()
}

#[test]
fn the_forms_of_set_are_one_command() {
    let after = |ms| SetExpiry::Replace(Expiry::After(ms));
    for (line, condition, expiry) in [
        ("SET k v", Condition::Always, SetExpiry::Remove),
        ("set k v nx Ex 2", Condition::IfAbsent, after(2_000)),
        ("SET k v PX 1 PX 2 XX XX", Condition::IfPresent, after(2)),
        ("SET k v EXAT 2", Condition::Always, SetExpiry::Replace(Expiry::At(2_000))),
        ("SET k v KEEPTTL", Condition::Always, SetExpiry::Keep),
        ("SETEX k 2 v", Condition::Always, after(2_000)),
        ("PSETEX k 2 v", Condition::Always, after(2)),
    ] {
        let set = Command::Key("k".into(), KeyCommand::Set("v".into(), condition, expiry));
        assert!(parse(line) == Ok(set), "{line}");
    }
}

#[test]
fn del_with_one_name_concerns_only_that_key() {
    assert!(parse("DEL a") == Ok(Command::Key("a".into(), KeyCommand::Delete)));
    let names = vec![Bytes::from("a"), Bytes::from("b")];
    assert!(parse("UNLINK a b") == Ok(Command::Keyspace(KeyspaceCommand::Delete(names))));
}

#[test]
fn mistakes_get_the_errors_of_redis() {
    for (line, expected) in [
        ("GET", "ERR wrong number of arguments for 'get' command"),
        ("GET a b", "ERR wrong number of arguments for 'get' command"),
        ("HSET k a 1 b", "ERR wrong number of arguments for 'hset' command"),
        ("SET k v NX XX", "ERR syntax error"),
        ("SET k v EX 1 KEEPTTL", "ERR syntax error"),
        ("SET k v PERSIST", "ERR syntax error"),
        ("GETEX k KEEPTTL", "ERR syntax error"),
        ("SET k v EX", "ERR syntax error"),
        ("SET k v EX x", "ERR value is not an integer or out of range"),
        ("SET k v EX 0", "ERR invalid expire time in 'set' command"),
        ("EXPIRE k 9223372036854775807", "ERR invalid expire time in 'expire' command"),
        ("PEXPIRE k 9223372036854775807", "ERR invalid expire time in 'pexpire' command"),
        ("INCRBY k", "ERR wrong number of arguments for 'incrby' command"),
        ("HINCRBY k f 1.5", "ERR value is not an integer or out of range"),
        ("ZADD k 1", "ERR wrong number of arguments for 'zadd' command"),
        ("ZADD k NX GT 1 a", "ERR syntax error"),
        ("ZADD k 1 a 2", "ERR syntax error"),
        ("ZADD k 1e999 a", "ERR value is not a valid float"),
        ("ZRANGE k 0 1 LIMIT 0 1", "ERR syntax error"),
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN 0 COUNT 0", "ERR syntax error"),
        ("SELECT 16", "ERR DB index is out of range"),
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("EVAL text 2 k", "ERR Number of keys can't be negative or greater than number of args"),
        ("EVAL text -1", "ERR Number of keys can't be negative or greater than number of args"),
        ("SCRIPT FLUSH now", "ERR syntax error"),
    ] {
        assert_eq!(error(line), expected, "{line}");
    }
}

#[test]
fn an_unknown_command_is_named_without_its_arguments() {
    let text = error("LPUSH sess:secret 1");
    assert!(text.starts_with("ERR unknown command 'lpush'") && !text.contains("secret"), "{text}");
    let missing = |line| parse(line).err()?.missing_command().map(str::to_owned);
    assert_eq!(missing("CLIENT KILL x").as_deref(), Some("client"));
    assert_eq!(missing("a\"\n\u{1b}").as_deref(), Some("a???"));
    assert_eq!(missing("GET"), None);
}

#[test]
fn a_name_has_a_limit() {
    let name = "n".repeat(NAME_BYTES_MAX);
    for command in ["GET", "DEL a", "KEYS", "PSUBSCRIBE", "SCAN 0 MATCH"] {
        assert!(parse(&format!("{command} {name}")).is_ok(), "{command}");
        assert!(parse(&format!("{command} {name}n")) == Err(CommandError::NameTooLong));
    }
}

#[test]
fn a_script_is_named_by_its_digest_and_has_a_limit() {
    // The digest of "abc" is a test vector of FIPS 180.
    for line in ["EVAL abc 2 a b c", "EVALSHA A9993E364706816ABA3E25717850C26C9CD0D89D 2 a b c"] {
        let command = parse(line).unwrap();
        let script = command.script().unwrap();
        assert_eq!(script.digest, "a9993e364706816aba3e25717850c26c9cd0d89d");
        assert!(script.keys == ["a", "b"] && script.arguments == ["c"], "{line}");
    }
    let text = "-".repeat(SCRIPT_BYTES_MAX);
    assert!(parse(&format!("SCRIPT LOAD {text}")).is_ok());
    assert!(parse(&format!("SCRIPT LOAD {text}-")) == Err(CommandError::ScriptTooLong));
    assert!(parse(&format!("EVAL {text}- 0")) == Err(CommandError::ScriptTooLong));
}
