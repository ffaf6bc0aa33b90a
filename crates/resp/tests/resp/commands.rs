//! Requests become typed commands, or the errors of Redis.

use bytes::Bytes;
use resp::{
    Command, CommandError, Condition, Expiry, KeyCommand, KeyspaceCommand, NAME_BYTES_MAX,
    Protocol, Reply, RequestParser, SetExpiry, UNLOCK_SCRIPT, UNLOCK_SCRIPT_SHA1,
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
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN 0 COUNT 0", "ERR syntax error"),
        ("SELECT 16", "ERR DB index is out of range"),
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("EVALSHA 00 0", "NOSCRIPT No matching script. Please use EVAL."),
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
fn the_unlock_script_is_known_by_its_text_and_its_hash() {
    let unlock = Ok(Command::Key("lock".into(), KeyCommand::DeleteIfEqual("mine".into())));
    assert!(parse_words(["EVAL", UNLOCK_SCRIPT, "1", "lock", "mine"]) == unlock);
    assert!(parse_words(["EVALSHA", UNLOCK_SCRIPT_SHA1, "1", "lock", "mine"]) == unlock);
    assert!(parse_words(["EVAL", "return 1", "0"]) == Err(CommandError::UnknownScript));
}
