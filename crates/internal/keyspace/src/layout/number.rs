//! The numbers of `INCR` and its relatives. They are decimal, so that a sum does not depend on the
//! order of the additions.

use std::fmt;

/// Decimal places of a number. Redis prints as many.
const PLACES: u32 = 17;

const ONE: i128 = 10_i128.pow(PLACES);

/// The unit of each of the counters that store a sum. The fraction is split over two counters, so
/// that billions of additions overflow neither.
pub(crate) const UNITS: [i128; 3] = [ONE, 10_i128.pow(PLACES / 2), 1];

/// A number with 17 decimal places, up to about 1.7e21.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Number(i128);

impl Number {
    /// Reads an integer of 64 bits. Like Redis, it refuses a plus sign and leading zeros.
    pub(crate) fn parse_integer(text: &[u8]) -> Option<Self> {
        let integer: i64 = str::from_utf8(text).ok()?.parse().ok()?;
        (integer.to_string().as_bytes() == text).then(|| integer.into())
    }

    /// Reads digits with an optional sign, point and exponent, and rounds them.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let exponent = i64::from(exponent.parse::<i16>().ok()?);
        let unsigned = mantissa.strip_prefix(['+', '-']).unwrap_or(mantissa);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let digits = [whole, fraction].concat();
        if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        // Keep the digits down to the last decimal place. The next digit decides the rounding.
        let kept = i64::try_from(whole.len()).ok()? + exponent + i64::from(PLACES);
        let Ok(kept) = usize::try_from(kept) else { return Some(Self(0)) };
        let mut digits = digits.bytes().map(|digit| digit - b'0').chain(std::iter::repeat(0));
        let append = |number: i128, digit: u8| number.checked_mul(10)?.checked_add(digit.into());
        let truncated = digits.by_ref().take(kept).try_fold(0, append)?;
        let rounded = truncated.checked_add((digits.next() >= Some(5)).into())?;
        Some(Self(if mantissa.starts_with('-') { -rounded } else { rounded }))
    }

    /// The worth of a counter whose unit is `unit`.
    pub(crate) fn of_counter(count: i64, unit: i128) -> Self {
        Self(i128::from(count) * unit)
    }

    /// Splits the number into one amount for each of the [`UNITS`]; `None` if an amount does not
    /// fit.
    pub(crate) fn to_counters(self) -> Option<[i64; UNITS.len()]> {
        let mut counts = [0; UNITS.len()];
        let mut rest = self.0;
        for (count, unit) in counts.iter_mut().zip(UNITS) {
            *count = (rest / unit).try_into().ok()?;
            rest %= unit;
        }
        Some(counts)
    }

    /// The whole part; `None` if it needs more than 64 bits.
    pub(crate) fn to_integer(self) -> Option<i64> {
        (self.0 / ONE).try_into().ok()
    }

    pub(crate) fn checked_add(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self)
    }

    pub(crate) const fn saturating_add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl From<i64> for Number {
    fn from(integer: i64) -> Self {
        Self::of_counter(integer, ONE)
    }
}

/// Without an exponent, and without zeros at the end of the fraction.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let whole = (self.0 / ONE).unsigned_abs();
        let fraction = (self.0 % ONE).unsigned_abs();
        let text = format!("{sign}{whole}.{fraction:00$}", PLACES as usize);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_read_in_any_spelling_and_printed_in_one() {
        for (text, printed) in [
            ("0", "0"),
            ("-0.0", "0"),
            ("+100", "100"),
            ("-.5", "-0.5"),
            ("10.50", "10.5"),
            ("5.0E3", "5000"),
            ("25e-1", "2.5"),
            ("5e-18", "0.00000000000000001"),
            ("4e-18", "0"),
            ("9e-300", "0"),
            ("1e21", "1000000000000000000000"),
        ] {
            let number = Number::parse(text.as_bytes()).map(|it| it.to_string());
            assert_eq!(number.as_deref(), Some(printed), "{text}");
        }
        for text in
            ["", ".", "-", "1e", " 1", "1 ", "--1", "1.2.3", "inf", "nan", "1e22", "1e99999"]
        {
            assert_eq!(Number::parse(text.as_bytes()), None, "{text:?}");
        }
        for text in ["", "+1", "01", "-0", "1.0", "9223372036854775808"] {
            assert_eq!(Number::parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn counters_hold_a_number_exactly() {
        for text in ["-9223372036854775808", "7", "-1.23456789012345678", "0.00000000000000001"] {
            let number = Number::parse(text.as_bytes()).unwrap();
            let counters = number.to_counters().unwrap().into_iter().zip(UNITS);
            let parts = counters.map(|(count, unit)| Number::of_counter(count, unit));
            assert_eq!(parts.fold(Number::default(), Number::saturating_add).to_string(), text);
        }
        assert_eq!(Number::parse(b"1e19").unwrap().to_counters(), None);
    }
}
