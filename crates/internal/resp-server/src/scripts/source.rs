//! Finds the globals and the commands in the text of a script, in all branches, without running it.

use std::collections::BTreeSet;

/// What the text of a script mentions.
#[derive(Default)]
pub(super) struct Mentions<'a> {
    /// Each name that is no local variable, with the field that follows, as in `redis.call`.
    /// Keywords count as names.
    pub(super) globals: BTreeSet<(&'a [u8], Option<&'a [u8]>)>,
    /// The arguments of each call that spells its command out; `None` for a computed argument.
    pub(super) calls: Vec<Vec<Option<&'a [u8]>>>,
    /// True if the script also computes the name of a command.
    pub(super) computes_commands: bool,
    /// All string literals, with their escapes unchanged.
    pub(super) strings: BTreeSet<&'a [u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token<'a> {
    /// A name, a keyword or a number.
    Word(&'a [u8]),
    Text(&'a [u8]),
    /// `..`
    Concatenation,
    Sign(u8),
}

use Token::{Concatenation, Sign, Text, Word};

/// Arguments are read up to this many tokens after a call, so that nested calls cost no more than
/// linear time. The options of a command come far earlier.
const CALL_TOKENS_MAX: usize = 256;

impl<'a> Mentions<'a> {
    pub(super) fn of(text: &'a [u8]) -> Self {
        let tokens = tokens(text);
        let mut mentions = Self::default();
        mentions.find_globals(&tokens);
        mentions.find_calls(&tokens);
        for token in tokens {
            if let Text(string) = token {
                mentions.strings.insert(string);
            }
        }
        mentions
    }

    /// A local variable counts as declared until the end of the text.
    fn find_globals(&mut self, tokens: &[Token<'a>]) {
        let mut locals = BTreeSet::new();
        let mut rest = tokens;
        loop {
            rest = match rest {
                [] => return,
                [Sign(b'.' | b':'), Word(_), after @ ..] => after,
                [Word(b"local"), Word(b"function"), Word(name), ..] => {
                    locals.insert(*name);
                    &rest[1..]
                }
                [Word(b"function"), Word(_), Sign(b'('), after @ ..]
                | [Word(b"function"), Sign(b'('), after @ ..]
                | [Word(b"local" | b"for"), after @ ..] => {
                    let (names, mut after) = name_list(after);
                    if let [Sign(b'='), values @ ..] = after {
                        // In `local cjson = cjson`, the second name is still the global.
                        let (mut globals, _) = name_list(values);
                        globals.retain(|name| names.contains(name) && !locals.contains(name));
                        self.globals.extend(globals.into_iter().map(|name| (name, None)));
                        after = values;
                    }
                    locals.extend(names);
                    after
                }
                [Word(name), after @ ..] if !locals.contains(name) => {
                    match after {
                        [Sign(b'.'), Word(field), ..] => self.globals.insert((name, Some(field))),
                        // The field of a new table.
                        [Sign(b'='), next, ..] if *next != Sign(b'=') => false,
                        _ => self.globals.insert((name, None)),
                    };
                    after
                }
                [_, after @ ..] => after,
            };
        }
    }

    fn find_calls(&mut self, tokens: &[Token<'a>]) {
        // The variables that hold `redis.call` or `redis.pcall`.
        let mut aliases = BTreeSet::new();
        for at in 0..tokens.len() {
            let (before, rest) = tokens.split_at(at);
            let after = match rest {
                [Word(b"redis"), Sign(b'.'), Word(b"call" | b"pcall"), after @ ..] => after,
                [Word(name), after @ ..]
                    if aliases.contains(name) && before.last() != Some(&Sign(b'.')) =>
                {
                    after
                }
                [Word(b"redis"), Sign(b'.'), ..] => continue,
                [Word(b"redis"), after @ ..] => after,
                _ => continue,
            };
            match (before, after) {
                (_, [Sign(b'('), inside @ ..]) => match arguments(inside) {
                    call if call[0].is_some() => self.calls.push(call),
                    _ => self.computes_commands = true,
                },
                ([.., Word(b"local"), Word(alias), Sign(b'=')], _)
                    if rest.len() > after.len() + 1 =>
                {
                    aliases.insert(*alias);
                }
                _ => self.computes_commands = true,
            }
        }
    }
}

/// Splits `a, b, c` off the front.
fn name_list<'t, 'a>(mut tokens: &'t [Token<'a>]) -> (Vec<&'a [u8]>, &'t [Token<'a>]) {
    let mut names = Vec::new();
    while let [Word(name), after @ ..] = tokens {
        names.push(*name);
        let [Sign(b','), further @ ..] = after else { return (names, after) };
        tokens = further;
    }
    (names, tokens)
}

/// Reads the arguments after an opening parenthesis. Returns at least one.
fn arguments<'a>(tokens: &[Token<'a>]) -> Vec<Option<&'a [u8]>> {
    let mut arguments = Vec::new();
    let mut first = 0;
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate().take(CALL_TOKENS_MAX) {
        match token {
            Sign(sign @ (b',' | b')')) if depth == 0 => {
                arguments.push(if let [Text(text)] = tokens[first..at] {
                    Some(text)
                } else {
                    None
                });
                if *sign == b')' {
                    return arguments;
                }
                first = at + 1;
            }
            Sign(b'(' | b'{' | b'[') => depth += 1,
            Sign(b')' | b'}' | b']') => depth = depth.saturating_sub(1),
            Word(_) | Text(_) | Concatenation | Sign(_) => {}
        }
    }
    arguments.push(None);
    arguments
}

fn tokens(mut text: &[u8]) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    while let [first, after @ ..] = text {
        text = if let Some(comment) = text.strip_prefix(b"--") {
            match long_string(comment) {
                Some((_, after)) => after,
                None => split_while(comment, |byte| byte != b'\n').1,
            }
        } else if let Some((string, after)) = long_string(text).or_else(|| quoted_string(text)) {
            tokens.push(Text(string));
            after
        } else if let Some(after) = text.strip_prefix(b"..") {
            tokens.push(Concatenation);
            after
        } else if is_in_word(*first) {
            let (word, after) = split_while(text, is_in_word);
            tokens.push(Word(word));
            after
        } else {
            if !first.is_ascii_whitespace() {
                tokens.push(Sign(*first));
            }
            after
        };
    }
    tokens
}

/// Splits `[[…]]` or `[==[…]==]` off the front.
fn long_string(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let (level, after) = split_while(text.strip_prefix(b"[")?, |byte| byte == b'=');
    let inside = after.strip_prefix(b"[")?;
    let end = [b"]", level, b"]"].concat();
    Some(match inside.windows(end.len()).position(|window| window == end) {
        Some(length) => (&inside[..length], &inside[length + end.len()..]),
        None => (inside, &[]),
    })
}

fn quoted_string(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let [quote @ (b'"' | b'\''), inside @ ..] = text else { return None };
    let mut length = 0;
    while let Some(byte) = inside.get(length) {
        if byte == quote {
            return Some((&inside[..length], &inside[length + 1..]));
        }
        length += if *byte == b'\\' { 2 } else { 1 };
    }
    Some((inside, &[]))
}

fn split_while(text: &[u8], belongs: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| belongs(**byte)).count())
}

const fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uses_bit(script: &str) -> bool {
        Mentions::of(script.as_bytes()).globals.iter().any(|(name, _)| name == b"bit")
    }

    /// The calls with `?` for what is computed, and `…` if a command is computed.
    fn calls(script: &str) -> String {
        let mentions = Mentions::of(script.as_bytes());
        let mut calls = Vec::new();
        for call in &mentions.calls {
            let words: Vec<&[u8]> = call.iter().map(|word| word.unwrap_or(b"?")).collect();
            calls.push(String::from_utf8(words.join(&b' ')).unwrap());
        }
        if mentions.computes_commands {
            calls.push("…".to_owned());
        }
        calls.join(", ")
    }

    #[test]
    fn a_global_is_found_wherever_it_is_read() {
        for script in [
            "return bit.band(1, 2)",
            "return 'a'..bit.tohex(1)",
            "local bit = bit",
            "local a, bit = a, bit return 1",
            "local band = bit.band",
            "local f = function(a) return bit end",
            "if bit == nil then end",
            "local s = 'it\\'s' --[[ ' ]] return bit",
            "local s = [==[ ]] ]==] return {bit}",
        ] {
            assert!(uses_bit(script), "{script}");
        }
    }

    #[test]
    fn comments_strings_fields_and_locals_are_no_globals() {
        for script in [
            "-- bit.band\nreturn 1 --[=[\nbit ]=]",
            "return 'bit', \"\\\" bit\", [[bit]]",
            "return flags.bit, flags:bit(), {bit = 1}",
            "local bit = 1 return bit",
            "local a, bit = f() return bit",
            "for bit = 1, 8 do f(bit) end",
            "for _, bit in ipairs(ARGV) do f(bit) end",
            "local function f(a, bit) return bit end",
            "local f = function(bit) return bit end",
            "local function bit() end return bit()",
        ] {
            assert!(!uses_bit(script), "{script}");
        }
    }

    #[test]
    fn a_command_is_the_first_argument_of_a_call() {
        for (script, expected) in [
            ("redis.call('HGET', KEYS[1], 'role')", "HGET ? role"),
            ("redis . pcall (\"set\", f(1, 'a'), redis.call([[get]], 'b'))", "set ? ?, get b"),
            ("local run = redis.call run('LPUSH', {1, 2}) t.run('SORT')", "LPUSH ?"),
            ("-- redis.call('LPUSH')\nreturn redis.sha1hex('a')", ""),
            ("redis.call(ARGV[1])", "…"),
            ("redis.call('Z' .. 'ADD')", "…"),
            ("pcall(redis.call, 'LPUSH')", "…"),
            ("local r = redis r.call('LPUSH')", "…"),
        ] {
            assert_eq!(calls(script), expected, "{script}");
        }
    }

    #[test]
    fn every_beginning_of_a_script_can_be_read() {
        let script = "local function f(a, ...) --[=[ ]=] redis.call('a\\'', [[b]], \"c\") end";
        for length in 0..script.len() {
            assert!(Mentions::of(&script.as_bytes()[..length]).calls.len() <= 1);
        }
    }

    #[test]
    fn bound_call_tokens_max() {
        let call = |count| format!("redis.call('DEL'{})", ", 'a'".repeat(count));
        assert!(calls(&call(CALL_TOKENS_MAX / 2 - 1)).ends_with("a a"));
        assert!(calls(&call(CALL_TOKENS_MAX / 2)).ends_with("a ?"));
    }
}
