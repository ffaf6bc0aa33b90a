//! Glob patterns as Redis reads them: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a literal.

use bytes::Bytes;

/// A glob pattern. Every string of bytes is a valid one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(Bytes);

impl Pattern {
    /// Takes the text of a pattern.
    #[must_use]
    pub fn new(text: impl Into<Bytes>) -> Self {
        Self(text.into())
    }

    /// The text of the pattern.
    #[must_use]
    pub fn text(&self) -> &Bytes {
        &self.0
    }

    /// True if the pattern matches all of `name`. The time is at most proportional to the product
    /// of both lengths: a later `*` can take whatever an earlier one could, so only the last one is
    /// tried again.
    #[must_use]
    pub fn matches(&self, mut name: &[u8]) -> bool {
        let mut pattern = &self.0[..];
        // The pattern after the last `*`, and the part of the name that this `*` has not taken.
        let mut retry = None;
        loop {
            match (pattern, name) {
                ([b'*'], _) | ([], []) => return true,
                ([b'*', rest @ ..], _) => {
                    pattern = rest;
                    retry = Some((rest, name));
                    continue;
                }
                (_, []) => return false,
                (_, [byte, later @ ..]) => {
                    if let Some(rest) = match_byte(pattern, *byte) {
                        pattern = rest;
                        name = later;
                        continue;
                    }
                }
            }
            let Some((after_star, [_, later @ ..])) = retry else { return false };
            pattern = after_star;
            name = later;
            retry = Some((after_star, later));
        }
    }
}

/// The rest of the pattern, if its first element matches `byte`.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => {
            let (is_member, rest) = match_class(class, byte);
            (!is_member).then_some(rest)
        }
        [b'[', class @ ..] => {
            let (is_member, rest) = match_class(class, byte);
            is_member.then_some(rest)
        }
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// Whether the class contains `byte`, and the pattern after the class. A class without `]` ends
/// with the pattern.
fn match_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    loop {
        let (one, other, rest) = match class {
            [] => return (is_member, class),
            [b']', rest @ ..] => return (is_member, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from, to, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (*one.min(other)..=*one.max(other)).contains(&byte);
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

    /// A matcher that tries every `*` again would not end.
    #[test]
    fn many_stars_do_not_take_exponential_time() {
        assert!(!matches(&format!("{}b", "a*".repeat(500)), &"a".repeat(1_000)));
    }
}
