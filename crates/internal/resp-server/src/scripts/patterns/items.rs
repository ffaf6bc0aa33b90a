//! Reads a pattern of Lua 5.1 into its items.

/// Most items of a pattern. Each takes memory here, and real patterns have a few dozen.
const ITEMS_MAX: usize = 16 << 10;

pub(super) struct Pattern<'a> {
    /// True if it begins with `^`.
    pub(super) is_anchored: bool,
    pub(super) items: Vec<Item<'a>>,
}

#[derive(Clone, Copy)]
pub(super) enum Item<'a> {
    One(Class<'a>),
    /// With `?`.
    Optional(Class<'a>),
    /// With `*`. An item with `+` is [`One`](Self::One) and then this.
    Longest(Class<'a>),
    /// With `-`.
    Shortest(Class<'a>),
    /// `(` or `)`.
    Capture,
    /// `%f`
    Frontier(Class<'a>),
    /// `%b` and `%1` to `%9`, which may read the whole string.
    Scanning,
    /// `$` at the end of the pattern.
    End,
}

/// The text of a set of bytes: `a`, `.`, `%d` or `[^a-z]`.
#[derive(Clone, Copy)]
pub(super) struct Class<'a>(&'a [u8]);

pub(super) fn has_special_characters(pattern: &[u8]) -> bool {
    before_zero(pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte))
}

/// For the matcher, a zero byte ends the pattern.
fn before_zero(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| *byte == 0).next().unwrap_or_default()
}

impl<'a> Pattern<'a> {
    /// `None` if it has too many items. A malformed rest gives no item: the matcher raises its error
    /// there.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let text = before_zero(text);
        let mut rest = text.strip_prefix(b"^").unwrap_or(text);
        let mut pattern = Self { is_anchored: rest.len() < text.len(), items: Vec::new() };
        while let Some(after) = pattern.push_item(rest) {
            if pattern.items.len() > ITEMS_MAX {
                return None;
            }
            rest = after;
        }
        Some(pattern)
    }

    /// Adds the first item of `text`, and returns what follows the item.
    fn push_item(&mut self, text: &'a [u8]) -> Option<&'a [u8]> {
        let (item, rest) = match text {
            [b'$'] => (Item::End, &[][..]),
            [b'(' | b')', rest @ ..] => (Item::Capture, rest),
            [b'%', b'b', _, _, rest @ ..] | [b'%', b'0'..=b'9', rest @ ..] => {
                (Item::Scanning, rest)
            }
            [b'%', b'f', rest @ ..] => {
                let (class, rest) = Class::split_off(rest)?;
                (Item::Frontier(class), rest)
            }
            _ => match Class::split_off(text)? {
                (class, [b'?', rest @ ..]) => (Item::Optional(class), rest),
                (class, [b'*', rest @ ..]) => (Item::Longest(class), rest),
                (class, [b'-', rest @ ..]) => (Item::Shortest(class), rest),
                (class, [b'+', rest @ ..]) => {
                    self.items.push(Item::One(class));
                    (Item::Longest(class), rest)
                }
                (class, rest) => (Item::One(class), rest),
            },
        };
        self.items.push(item);
        Some(rest)
    }
}

impl Item<'_> {
    /// True if the matcher may try the rest of the pattern more than once.
    pub(super) const fn is_choice(self) -> bool {
        matches!(self, Self::Optional(_) | Self::Longest(_) | Self::Shortest(_))
    }

    /// The steps of one visit: the matcher reads the text of the item each time.
    pub(super) const fn steps(self) -> f64 {
        match self {
            Self::One(class)
            | Self::Optional(class)
            | Self::Longest(class)
            | Self::Shortest(class)
            | Self::Frontier(class) => class.0.len() as f64,
            Self::Capture | Self::Scanning | Self::End => 1.0,
        }
    }
}

impl<'a> Class<'a> {
    /// The class at the beginning of `text`, and the rest.
    fn split_off(text: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let rest = match text {
            [] | [b'%'] => return None,
            [b'[', b'^', set @ ..] | [b'[', set @ ..] => after_set(set)?,
            [b'%', _, rest @ ..] | [_, rest @ ..] => rest,
        };
        Some((Self(&text[..text.len() - rest.len()]), rest))
    }

    /// True if `text` has a byte of this class at this position.
    pub(super) fn is_at(self, text: &[u8], at: usize) -> bool {
        let Some(&byte) = text.get(at) else { return false };
        match self.0 {
            [b'.'] => true,
            [b'%', letter] => is_in_named_class(*letter, byte),
            [b'[', b'^', set @ .., b']'] => !is_in_set(set, byte),
            [b'[', set @ .., b']'] => is_in_set(set, byte),
            literal => literal == [byte],
        }
    }
}

/// What follows the `]` of a set. The first character of a set never closes it.
fn after_set(mut set: &[u8]) -> Option<&[u8]> {
    loop {
        set = match set {
            [] => return None,
            [b'%', _, rest @ ..] | [_, rest @ ..] => rest,
        };
        if let [b']', rest @ ..] = set {
            return Some(rest);
        }
    }
}

fn is_in_set(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (is_found, rest) = match set {
            [] => return false,
            // After a range that ends with `%`, this one escapes the closing bracket.
            [b'%'] => return byte == b']',
            [b'%', letter, rest @ ..] => (is_in_named_class(*letter, byte), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_found {
            return true;
        }
        set = rest;
    }
}

/// `%a` and its relatives in the locale C. A capital letter means the complement.
fn is_in_named_class(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}
