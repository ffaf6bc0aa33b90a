//! The value of `--wait` and `--watch`.

const UNITS: [(char, u64); 3] = [('s', 1), ('m', 60), ('h', 3600)];

/// Parses a whole number with an optional unit, and returns seconds.
pub(crate) fn parse(text: &str) -> Result<u64, &'static str> {
    let mut number = text;
    let mut unit_seconds = 1;
    for (unit, seconds) in UNITS {
        if let Some(rest) = text.strip_suffix(unit) {
            number = rest;
            unit_seconds = seconds;
        }
    }
    let Ok(count) = number.parse::<u64>() else {
        return Err("write whole seconds, minutes or hours, such as 10s, 5m or 1h");
    };
    count.checked_mul(unit_seconds).ok_or("this time is too long; choose a shorter one")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn a_number_means_seconds_unless_it_has_another_unit() {
        for (text, seconds) in [("0", 0), ("10", 10), ("10s", 10), ("5m", 300), ("2h", 7200)] {
            assert_eq!(parse(text), Ok(seconds), "{text}");
        }
        for text in ["", "s", "-1", "1.5s", "500ms", "1M", "18446744073709551615h"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn each_option_for_a_time_takes_a_unit() {
        for option in
            ["move-in --watch", "move-back --watch", "mode all-to-all --wait", "restore --wait"]
        {
            for value in ["10", "10s"] {
                Cli::try_parse_from(format!("replica-node {option} {value}").split(' ')).unwrap();
            }
        }
    }
}
