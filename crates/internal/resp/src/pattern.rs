//! Glob patterns as Redis reads them: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a literal.

use std::ops::RangeInclusive;
use std::sync::OnceLock;

use bytes::Bytes;

/// States of the automaton in one word.
const WORD_BITS: usize = u64::BITS as usize;

/// A glob pattern. Every string of bytes is a valid one.
#[derive(Debug, Clone)]
pub struct Pattern {
    text: Bytes,
    /// Built at the first match, so that a waiting command takes no more memory than its text.
    automaton: OnceLock<Automaton>,
}

impl Pattern {
    /// Takes the text of a pattern.
    #[must_use]
    pub fn new(text: impl Into<Bytes>) -> Self {
        Self { text: text.into(), automaton: OnceLock::new() }
    }

    /// The text of the pattern.
    #[must_use]
    pub fn text(&self) -> &Bytes {
        &self.text
    }

    /// The most memory that matching adds to the pattern, in bytes.
    #[must_use]
    pub fn automaton_bytes_max(&self) -> usize {
        (self.text.len() / WORD_BITS + 1) * size_of::<Word>()
    }

    /// True if the pattern matches all of `name`. Each byte of the name takes one step for every 64
    /// elements of the pattern, whatever they are.
    #[must_use]
    pub fn matches(&self, name: &[u8]) -> bool {
        self.automaton.get_or_init(|| Automaton::new(&self.text)).accepts(name)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

/// The Shift-And algorithm. An element is anything but `*`, and takes one byte. State `n` means that
/// the first `n` elements have matched. Each state is a bit, so all alternatives advance at once.
#[derive(Debug, Clone)]
struct Automaton {
    words: Vec<Word>,
    elements: usize,
}

/// The transitions into 64 states.
#[derive(Debug, Clone)]
struct Word {
    /// For each byte, the states that it enters from the state before.
    entered_by: [u64; 256],
    /// The states before a `*`, which every byte keeps.
    kept: u64,
}

impl Word {
    const EMPTY: Self = Self { entered_by: [0; 256], kept: 0 };
}

impl Automaton {
    fn new(mut pattern: &[u8]) -> Self {
        let mut words = vec![Word::EMPTY];
        let mut elements = 0;
        while !pattern.is_empty() {
            if let [b'*', rest @ ..] = pattern {
                words[elements / WORD_BITS].kept |= 1 << (elements % WORD_BITS);
                pattern = rest;
                continue;
            }
            elements += 1;
            words.resize(elements / WORD_BITS + 1, Word::EMPTY);
            let entered_by = &mut words[elements / WORD_BITS].entered_by;
            pattern = read_element(pattern, entered_by, 1 << (elements % WORD_BITS));
        }
        words.shrink_to_fit();
        Self { words, elements }
    }

    fn accepts(&self, name: &[u8]) -> bool {
        if name.len() < self.elements {
            return false;
        }
        match &self.words[..] {
            // The usual pattern needs no allocation.
            [_] => self.run(name, &mut [0]),
            words => self.run(name, &mut vec![0; words.len()]),
        }
    }

    fn run(&self, name: &[u8], states: &mut [u64]) -> bool {
        states[0] = 1;
        for byte in name {
            let mut carry = 0;
            let mut any = 0;
            for (active, word) in states.iter_mut().zip(&self.words) {
                let advanced = (*active << 1 | carry) & word.entered_by[usize::from(*byte)];
                carry = *active >> (WORD_BITS - 1);
                *active = advanced | *active & word.kept;
                any |= *active;
            }
            if any == 0 {
                return false;
            }
        }
        states[self.elements / WORD_BITS] >> (self.elements % WORD_BITS) & 1 == 1
    }
}

/// Sets `state` for each byte that the first element matches, and returns the rest of the pattern.
fn read_element<'a>(pattern: &'a [u8], entered_by: &mut [u64; 256], state: u64) -> &'a [u8] {
    let mut add = |bytes: RangeInclusive<u8>| {
        bytes.for_each(|byte| entered_by[usize::from(byte)] |= state);
    };
    match pattern {
        [] => pattern,
        [b'?', rest @ ..] => {
            add(0..=u8::MAX);
            rest
        }
        [b'[', b'^', class @ ..] => {
            let rest = read_class(class, add);
            entered_by.iter_mut().for_each(|states| *states ^= state);
            rest
        }
        [b'[', class @ ..] => read_class(class, add),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => {
            add(*literal..=*literal);
            rest
        }
    }
}

/// Passes the members of a class to `add`, and returns the pattern after the class. A class without
/// `]` ends with the pattern.
fn read_class(mut class: &[u8], mut add: impl FnMut(RangeInclusive<u8>)) -> &[u8] {
    loop {
        let (one, other, rest) = match class {
            [] => return class,
            [b']', rest @ ..] => return rest,
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from, to, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        add(*one.min(other)..=*one.max(other));
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Pattern::new(pattern.to_owned()).matches(name.as_bytes())
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, matching, other) in [
            ("sess:*", "sess:", "sess"),
            ("*:expirations:*", "spring:session:expirations:17", "spring:expirations"),
            ("h?llo", "hello", "hllo"),
            ("*a*b", "aXbab", "aXba"),
            ("a**", "a", ""),
            ("h[ae]llo", "hallo", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("[z-a]", "m", "-"),
            (r"[\]]", "]", "\\"),
            (r"a\*", "a*", "ab"),
            (r"a\", r"a\", "a"),
            ("[ab", "b", "["),
            ("", "", "a"),
        ] {
            assert!(matches(pattern, matching), "{pattern} {matching}");
            assert!(!matches(pattern, other), "{pattern} {other}");
        }
    }

    fn matches_by_definition(pattern: &[u8], name: &[u8]) -> bool {
        match (pattern, name) {
            ([b'*', rest @ ..], _) => {
                (0..=name.len()).any(|taken| matches_by_definition(rest, &name[taken..]))
            }
            ([element, rest @ ..], [byte, later @ ..]) => {
                [b'?', *byte].contains(element) && matches_by_definition(rest, later)
            }
            _ => pattern.is_empty() && name.is_empty(),
        }
    }

    /// All texts of up to four of these letters.
    fn texts(letters: &str) -> Vec<String> {
        let mut texts = vec![String::new()];
        for index in 0.. {
            if texts[index].len() == 4 {
                break;
            }
            let longer = letters.chars().map(|letter| format!("{}{letter}", texts[index]));
            texts.extend(longer.collect::<Vec<_>>());
        }
        texts
    }

    /// The prefix moves the pattern across the border between two words.
    #[test]
    fn every_short_pattern_matches_by_its_definition() {
        let names = texts("ab");
        for prefix in [0, 61, 62, 63, 64].map(|length| "x".repeat(length)) {
            for text in texts("ab?*") {
                let pattern = Pattern::new(format!("{prefix}{text}"));
                for name in &names {
                    let expected = matches_by_definition(text.as_bytes(), name.as_bytes());
                    let found = pattern.matches(format!("{prefix}{name}").as_bytes());
                    assert_eq!(found, expected, "{prefix}{text} {name}");
                }
            }
        }
    }

    /// A matcher that tries every `*` again would not end.
    #[test]
    fn many_stars_do_not_take_exponential_time() {
        assert!(!matches(&format!("{}b", "a*".repeat(500)), &"a".repeat(1_000)));
    }
}
