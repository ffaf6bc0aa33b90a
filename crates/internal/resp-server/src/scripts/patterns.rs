//! Bounds the time of Lua's pattern matching. The matcher backtracks, and nothing can interrupt it.
//! So a search is refused beforehand if it would take too long.
//!
//! Most searches are quick for any string of their length. For the others, the steps on the given
//! string are counted, which takes one pass over the string for each item of the pattern.

mod items;
#[cfg(test)]
mod tests;

use self::items::{Item, Pattern};

/// Most comparisons of one search: a fraction of a second.
const STEPS_MAX: f64 = 2e8;

/// Most comparisons of a search for which the next scripts wait: well below a millisecond.
const BRIEF_STEPS_MAX: f64 = 1e5;

/// Most repeated and optional items. The matcher recurses for each.
const CHOICES_MAX: usize = 64;

/// Longest string on which steps are counted. The count takes 16 bytes for each byte.
const COUNTED_BYTES_MAX: usize = 256 << 10;

/// Largest product of the lengths of string and pattern for which steps are counted: the count
/// itself must be quick.
const COUNTING_STEPS_MAX: usize = 16 << 20;

/// The work of the matcher from one item of the pattern and one position of the string on.
#[derive(Clone, Copy)]
struct Attempt {
    steps: f64,
    /// True if it certainly matches, so that the matcher tries nothing else.
    is_match: bool,
}

/// False if a search in `text` could take long. A plain pattern has no special characters.
pub(super) fn is_quick(pattern: &[u8], text: &[u8], is_plain: bool) -> bool {
    takes_at_most(STEPS_MAX, pattern, text, is_plain)
}

/// True if neither the search nor the count of its steps delays other scripts.
pub(super) fn is_brief(pattern: &[u8], text: &[u8], is_plain: bool) -> bool {
    text.len() as f64 * pattern.len() as f64 <= BRIEF_STEPS_MAX
        && takes_at_most(BRIEF_STEPS_MAX, pattern, text, is_plain)
}

fn takes_at_most(steps_max: f64, pattern: &[u8], text: &[u8], is_plain: bool) -> bool {
    let pattern_bytes = pattern.len() as f64;
    let plain_steps = (text.len() as f64 + 1.0) * pattern_bytes;
    // Lua searches for a pattern without special characters as for a plain one.
    let is_plain = is_plain || !items::has_special_characters(pattern);
    if is_plain {
        return plain_steps <= steps_max;
    }
    let Some(parsed) = Pattern::parse(pattern) else { return false };
    if parsed.items.iter().filter(|item| item.is_choice()).count() > CHOICES_MAX {
        return false;
    }
    if worst_steps(&parsed, pattern_bytes, text.len() as f64) <= steps_max {
        return true;
    }
    text.len() <= COUNTED_BYTES_MAX
        && text.len().saturating_mul(pattern.len()) <= COUNTING_STEPS_MAX
        && counted_steps(&parsed, text) <= steps_max
}

/// The steps for the worst string of this length.
fn worst_steps(pattern: &Pattern<'_>, pattern_bytes: f64, length: f64) -> f64 {
    // The ways to divide the string among the repeated items and the part before the match.
    let mut attempts = if pattern.is_anchored { 1.0 } else { length + 1.0 };
    let mut parts = if pattern.is_anchored { 0.0 } else { 1.0 };
    let mut steps_each = pattern_bytes;
    for item in &pattern.items {
        match item {
            Item::Longest(_) | Item::Shortest(_) => {
                parts += 1.0;
                attempts *= (length + parts) / parts;
            }
            Item::Optional(_) => attempts *= 2.0,
            Item::Scanning => steps_each += length,
            Item::One(_) | Item::Capture | Item::Frontier(_) | Item::End => {}
        }
    }
    attempts * steps_each
}

/// The steps on this string, wherever the search begins and however often it matches.
fn counted_steps(pattern: &Pattern<'_>, text: &[u8]) -> f64 {
    let steps = attempts(pattern, text).into_iter().map(|attempt| attempt.steps);
    if pattern.is_anchored { steps.fold(0.0, f64::max) } else { steps.sum() }
}

/// The attempt of the whole pattern at each position of the string, its end included.
fn attempts(pattern: &Pattern<'_>, text: &[u8]) -> Vec<Attempt> {
    let mut attempts = vec![Attempt { steps: 1.0, is_match: true }; text.len() + 1];
    for item in pattern.items.iter().rev() {
        prepend(*item, text, &mut attempts);
    }
    attempts
}

/// Turns the attempts of the rest of a pattern into those of `item` and that rest.
fn prepend(item: Item<'_>, text: &[u8], attempts: &mut [Attempt]) {
    let end = text.len();
    match item {
        Item::One(class) => {
            for at in 0..=end {
                attempts[at] =
                    if class.is_at(text, at) { attempts[at + 1] } else { Attempt::FAILED };
            }
        }
        Item::Optional(class) => {
            for at in (0..end).filter(|at| class.is_at(text, *at)) {
                attempts[at] = attempts[at + 1].or(attempts[at]);
            }
        }
        // Backwards, so that the attempt at the next position includes the item again.
        Item::Longest(class) => {
            for at in (0..end).rev().filter(|at| class.is_at(text, *at)) {
                attempts[at] = attempts[at + 1].or(attempts[at]);
                attempts[at].steps += item.steps();
            }
        }
        Item::Shortest(class) => {
            for at in (0..end).rev().filter(|at| class.is_at(text, *at)) {
                attempts[at] = attempts[at].or(attempts[at + 1]);
                attempts[at].steps += item.steps();
            }
        }
        Item::End => attempts[..end].fill(Attempt::FAILED),
        Item::Capture => {}
        // These count as if the matcher went on and then failed, which is never less work.
        Item::Frontier(_) => {
            for attempt in attempts.iter_mut() {
                attempt.is_match = false;
            }
        }
        Item::Scanning => {
            let longest = attempts.iter().map(|attempt| attempt.steps).fold(0.0, f64::max);
            attempts.fill(Attempt { steps: longest + end as f64, is_match: false });
        }
    }
    for attempt in attempts {
        attempt.steps += item.steps();
    }
}

impl Attempt {
    const FAILED: Self = Self { steps: 0.0, is_match: false };

    /// This attempt, and `other` if this one fails.
    fn or(self, other: Self) -> Self {
        if self.is_match { self } else { Self { steps: self.steps + other.steps, ..other } }
    }
}
