//! Which searches may run, and that their steps are counted as Lua takes them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use mlua::{Function, Lua};
use resp::NAME_BYTES_MAX;

use super::*;

fn is_allowed(pattern: &str, text: &str) -> bool {
    is_quick(pattern.as_bytes(), text.as_bytes(), false)
}

#[test]
fn usual_searches_are_quick_and_backtracking_ones_are_not() {
    for (pattern, unit, count, expected) in [
        ("^(%d+):(%d+):([a-z0-9-]+)$", "1", 200, true),
        ("[^,]+", "a", 5_000, true),
        ("[^,]+", "field,", 40_000, true),
        ("\"user\":\"(.-)\"", "\"user\":\"ada\",", 10_000, true),
        ("^sess:.*", "a", 2 << 20, true),
        ("[]*+]%*%-", "a", 1 << 20, true),
        (".*.*.*.*b", "a", 1_000, false),
        ("[%]].-.-.-.-b", "]", 1_000, false),
        ("%b[].-.-.-.-x", "[]", 500, false),
        ("%f[a].-.-.-.-b", "a", 1_000, false),
        (".*.*.*.*%f[b]", "a", 1_000, false),
        ("(a*)a*a*a*%1b", "a", 1_000, false),
        ("%b()", "(", 1 << 20, false),
        (&("a?".repeat(40) + &"a".repeat(40)), "a", 40, false),
        (&"a*".repeat(100), "", 0, false),
        (&".".repeat(20_000), "", 0, false),
    ] {
        assert_eq!(is_allowed(pattern, &unit.repeat(count)), expected, "{pattern}");
    }
    assert!(is_quick(b".*.*.*.*b", &[b'a'; 1_000], true));
    assert!(!is_quick(&vec![b'^'; 1 << 20], &vec![b'^'; 2 << 20], true));
}

#[test]
fn a_name_of_any_length_can_be_split_and_trimmed() {
    let patterns = ["([^:]+):([^:]+):([^:]+)", "(%d+):(%d+):(%d+)", "^%s*(.-)%s*$"];
    for filler in ["1", " ", ":", "1:", "1 "] {
        let plain = filler.repeat(NAME_BYTES_MAX / filler.len());
        let mut texts = vec![plain.clone()];
        for (at, other) in [(0, "x"), (NAME_BYTES_MAX / 2, ":"), (NAME_BYTES_MAX - 1, "x")] {
            let mut text = texts[texts.len() - 1].clone();
            text.replace_range(at..=at, other);
            texts.push(text);
        }
        for text in texts {
            for pattern in patterns {
                assert!(is_allowed(pattern, &text), "{pattern} on {text:?}");
            }
        }
    }
}

#[test]
fn steps_are_counted_only_while_that_is_quick() {
    let text = "a,".repeat(COUNTED_BYTES_MAX / 2);
    assert!(is_allowed("[^,]+", &text));
    assert!(!is_allowed("[^,]+", &format!("{text}a")));
    let long_pattern = format!("[^,]+{}", "x".repeat(COUNTING_STEPS_MAX / COUNTED_BYTES_MAX));
    assert!(!is_allowed(&long_pattern, &text));
}

/// A count that took a failure for a match would miss the backtracking that follows.
#[test]
fn the_count_finds_a_match_exactly_where_lua_does() {
    const PIECES: [&str; 24] = [
        "a", "b", ".", "%a", "%S", "%s", "%p", "%c", "%z", "%]", "[a-b]", "[^a]", "[]a]", "[%d-]",
        "[", "]", "%", "^", "*", "+", "-", "?", "$", "()",
    ];
    const BYTES: &[u8] = b"aaabb1 \x0b\0]-%^$\xe9";
    let lua = Lua::new();
    let find = "local ok, at = pcall(string.find, ...) if ok then return at ~= nil end";
    let find: Function = lua.load(find).into_function().unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut matches = 0;
    for _ in 0..20_000 {
        let mut pattern = "^".to_owned();
        for _ in 0..random.usize(1..6) {
            pattern += random.choice(PIECES).unwrap();
        }
        let text: Vec<u8> =
            (0..random.usize(..5)).map(|_| *random.choice(BYTES).unwrap()).collect();
        let found = find.call::<Option<bool>>((lua.create_string(&text).unwrap(), &*pattern));
        let Some(is_match) = found.unwrap() else { continue };
        let counted = attempts(&Pattern::parse(pattern.as_bytes()).unwrap(), &text)[0];
        assert_eq!(counted.is_match, is_match, "{pattern} on {}", text.escape_ascii());
        matches += usize::from(is_match);
    }
    assert!(matches > 500, "only {matches} patterns have matched");
}
