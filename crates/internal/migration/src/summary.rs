//! Describes keys by database, type and prefix. A whole name would give away a session.

use std::collections::BTreeMap;
use std::fmt;

use crate::content::Shape;

/// Most lines of a summary. Further prefixes count as one.
const GROUPS_MAX: usize = 40;

/// Longest word of a prefix. Session ids have at least 22 characters.
const WORD_BYTES_MAX: usize = 20;

/// Most words of a prefix, as in `spring:session:sessions:`.
const WORDS_MAX: usize = 3;

/// The keys of a database that have the same prefix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    pub(crate) database: u8,
    /// It may be empty, and has neither blanks nor control characters.
    pub(crate) prefix: String,
}

/// Keys by database and name.
pub(crate) type Shapes = BTreeMap<(u8, Vec<u8>), Shape>;

/// How many keys of each type each group has, and the bytes of their values.
#[derive(Default)]
pub(crate) struct Summary(BTreeMap<String, (u64, u64)>);

impl Group {
    pub(crate) fn of(database: u8, name: &[u8]) -> Self {
        Self { database, prefix: prefix(name) }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}*\" in database {}", self.prefix, self.database)
    }
}

impl Summary {
    pub(crate) fn of(shapes: &Shapes) -> Self {
        let mut summary = Self::default();
        for ((database, name), shape) in shapes {
            summary.add(*database, name, shape);
        }
        summary
    }

    pub(crate) fn add(&mut self, database: u8, name: &[u8], shape: &Shape) {
        let mut group = format!("{} {}", shape.kind.escape_debug(), Group::of(database, name));
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(&group) {
            group = "with other prefixes".to_owned();
        }
        let (keys, bytes) = self.0.entry(group).or_default();
        *keys += 1;
        *bytes += shape.bytes as u64;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn keys(&self) -> u64 {
        self.0.values().map(|(keys, _)| keys).sum()
    }

    /// The title and one line for each group; nothing if there is no key.
    pub(crate) fn lines(&self, title: &str) -> Vec<String> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut lines = vec![format!("{title}:")];
        for (group, &(keys, bytes)) in &self.0 {
            lines.push(match bytes {
                0 => format!("{keys:>9} {group}"),
                _ => format!("{keys:>9} {group}, {}", size(bytes)),
            });
        }
        lines
    }
}

pub(crate) fn size(bytes: u64) -> String {
    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;
    match bytes {
        ..KIB => format!("{bytes} bytes"),
        KIB..MIB => format!("{:.1} KiB", bytes as f64 / KIB as f64),
        MIB.. => format!("{:.1} MiB", bytes as f64 / MIB as f64),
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
        let list = Shape { kind: "list".to_owned(), elements: 0, bytes: 0 };
        for number in 0..GROUPS_MAX + 5 {
            summary.add(0, format!("{number}:id").as_bytes(), &list);
        }
        let lines = summary.lines("left");
        assert_eq!(lines.len(), GROUPS_MAX + 2);
        assert_eq!(lines.last().unwrap().trim(), "5 with other prefixes");
    }
}
