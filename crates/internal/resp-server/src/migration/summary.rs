//! Describes keys by database, type and prefix. A whole name would give away a session.

use std::collections::BTreeMap;

/// Most lines of a summary. Further prefixes count as one.
const GROUPS_MAX: usize = 40;

/// Longest word of a prefix. Session ids have at least 22 characters.
const WORD_BYTES_MAX: usize = 20;

/// Most words of a prefix, as in `spring:session:sessions:`.
const WORDS_MAX: usize = 3;

/// How many keys each group has.
#[derive(Default)]
pub(super) struct Summary(BTreeMap<String, u64>);

impl Summary {
    pub(super) fn add(&mut self, database: u8, name: &[u8], kind: &str) {
        let kind = kind.escape_debug();
        let mut group = format!("{kind} \"{}*\" in database {database}", prefix(name));
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(&group) {
            group = "with other prefixes".to_owned();
        }
        *self.0.entry(group).or_default() += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The title and one line for each group; nothing if there is no key.
    pub(super) fn lines(&self, title: &str) -> Vec<String> {
        let title = (!self.is_empty()).then(|| format!("{title}:"));
        let groups = self.0.iter().map(|(group, count)| format!("{count:>9} {group}"));
        title.into_iter().chain(groups).collect()
    }
}

/// The first words of a name with their colons, as far as none can be an id. Never the last word.
fn prefix(name: &[u8]) -> String {
    let is_word = |word: &&[u8]| {
        let is_plain = |byte: &u8| byte.is_ascii_alphabetic() || b"_-.".contains(byte);
        // Django puts a version first.
        let is_version = word.len() <= 2 && word.iter().all(u8::is_ascii_digit);
        is_version || (word.len() <= WORD_BYTES_MAX && word.iter().all(is_plain))
    };
    let mut words = name.strip_suffix(b":").unwrap_or(name).split(|byte| *byte == b':');
    words.next_back();
    words.take_while(is_word).take(WORDS_MAX).map(|it| format!("{}:", it.escape_ascii())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_has_no_id_and_is_never_the_whole_name() {
        for (name, expected) in [
            ("PHPREDIS_SESSION:k3j4", "PHPREDIS_SESSION:"),
            ("spring:session:sessions:expires:4f", "spring:session:sessions:"),
            (":1:django.contrib.sessions.cachek3j4", ":1:"),
            ("sess:k3j4:lock", "sess:"),
            ("sess:abcdefghijklmnopqrstu:lock", "sess:"),
            ("k3j4:lock", ""),
            ("jobs", ""),
            ("jobs:", ""),
            ("\x1b[2J:a", ""),
        ] {
            assert_eq!(prefix(name.as_bytes()), expected, "{name}");
        }
    }

    #[test]
    fn bound_groups_max() {
        let mut summary = Summary::default();
        for number in 0..GROUPS_MAX + 5 {
            summary.add(0, format!("{number}:id").as_bytes(), "list");
        }
        let lines = summary.lines("left");
        assert_eq!(lines.len(), GROUPS_MAX + 2);
        assert_eq!(lines.last().unwrap().trim(), "5 with other prefixes");
    }
}
