//! Bounds the time of Lua's pattern matching. The matcher backtracks, and nothing can interrupt it.
//! So a search is refused beforehand if its worst case is too long.

/// Most comparisons of one search in the worst case: a fraction of a second.
const STEPS_MAX: f64 = 2e8;

/// Most repeated and optional items. The matcher recurses for each.
const CHOICES_MAX: u32 = 64;

/// The items of a pattern that take more than one step.
#[derive(Default)]
struct Items {
    /// With `*`, `+` or `-`.
    repeated: u32,
    /// With `?`.
    optional: u32,
    /// `%b` and `%1` to `%9`, which may read the whole string.
    scanning: u32,
}

/// False if a search in a string of `length` bytes could take long. A plain pattern has no special
/// characters.
pub(super) fn is_quick(pattern: &[u8], length: usize, is_plain: bool) -> bool {
    let items = if is_plain { Items::default() } else { count_items(pattern) };
    if items.repeated + items.optional > CHOICES_MAX {
        return false;
    }
    let length = length as f64;
    // The ways to divide the string among the repeated items and the part before the match.
    let starts = u32::from(is_plain || !pattern.starts_with(b"^"));
    let mut attempts = f64::from(items.optional).exp2();
    for part in 1..=items.repeated + starts {
        attempts *= (length + f64::from(part)) / f64::from(part);
    }
    attempts * (pattern.len() as f64 + f64::from(items.scanning) * length) <= STEPS_MAX
}

fn count_items(mut pattern: &[u8]) -> Items {
    let mut items = Items::default();
    loop {
        pattern = match pattern {
            [] => return items,
            [b'%', b'b', _, _, rest @ ..] | [b'%', b'0'..=b'9', rest @ ..] => {
                items.scanning += 1;
                rest
            }
            [b'%', _, rest @ ..] => rest,
            [b'[', b'^', rest @ ..] | [b'[', rest @ ..] => after_set(rest),
            [b'*' | b'+' | b'-', rest @ ..] => {
                items.repeated += 1;
                rest
            }
            [b'?', rest @ ..] => {
                items.optional += 1;
                rest
            }
            [_, rest @ ..] => rest,
        };
    }
}

/// What follows the `]` of a set. The first character of a set never closes it.
fn after_set(mut set: &[u8]) -> &[u8] {
    loop {
        set = match set {
            [] => return set,
            [b'%', _, rest @ ..] | [_, rest @ ..] => rest,
        };
        if let [b']', rest @ ..] = set {
            return rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_searches_are_quick_and_backtracking_ones_are_not() {
        for (pattern, length, expected) in [
            ("^(%d+):(%d+):([a-z0-9-]+)$", 200, true),
            ("[^,]+", 5_000, true),
            ("^sess:.*", 2 << 20, true),
            ("[]*+]%*%-", 1 << 20, true),
            (".*.*.*.*b", 1_000, false),
            ("[%]].-.-.-.-b", 1_000, false),
            ("%b[].-.-.-.-]", 1_000, false),
            ("%b()", 1 << 20, false),
            (&"a?".repeat(40), 40, false),
            (&"a*".repeat(100), 0, false),
        ] {
            assert_eq!(is_quick(pattern.as_bytes(), length, false), expected, "{pattern}");
        }
        assert!(is_quick(b".*.*.*.*b", 1_000, true));
        assert!(!is_quick(&[b'^'; 1 << 20], 2 << 20, true));
    }
}
