//! Sizes and durations: decimal numbers with units, computed without floating point.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

/// The grammar of [`duration`] as a regular expression without anchors, for JSON schemas.
pub const DURATION_PATTERN: &str = concat!(
    r"[ \t\r\n]*(([0-9]+\.?[0-9]*|\.[0-9]+)[ \t\r\n]*|(([0-9]+\.?[0-9]*|\.[0-9]+)[ \t\r\n]*",
    r"(ns|us|µs|ms|s|secs?|seconds?|m|mins?|minutes?|h|hours?|d|days?)[ \t\r\n]*)+)"
);

const SPACES: [char; 4] = [' ', '\t', '\r', '\n'];
const NANOS_PER_SECOND: u128 = 1_000_000_000;
/// The number of fractional digits that are used. Further digits amount to less than a nanosecond
/// or a byte in every unit.
const FRACTION_DIGITS_MAX: usize = 18;

/// Parses a duration: `250ms`, `1.5s`, `1h30m`, `2 days`. A number alone is seconds.
///
/// # Errors
/// A message that quotes the text and shows valid spellings.
pub fn duration(text: &str) -> Result<Duration, String> {
    duration_in(text, Duration::from_secs(1))
}

/// Like [`duration`], but a number without a unit is a multiple of `bare_unit`.
///
/// # Errors
/// As [`duration`].
pub fn duration_in(text: &str, bare_unit: Duration) -> Result<Duration, String> {
    let wrong = |why: &str| format!("{text:?} is not a duration: {why}");
    let malformed = || wrong("write a number and a unit, such as 250ms, 1.5s, 5m, 1h30m or 7d");

    // Sum the terms. Only a number that stands alone may omit its unit.
    let mut rest = text.trim_matches(SPACES);
    let mut total_nanos: u128 = 0;
    let mut is_first = true;
    loop {
        let (number, unit, after) = term(rest).ok_or_else(malformed)?;
        let unit_nanos = match unit {
            "" if !after.is_empty() => return Err(malformed()),
            "" if !is_first => return Err(wrong("its last number has no unit")),
            "" => bare_unit.as_nanos(),
            "ns" => 1,
            "us" | "µs" => 1_000,
            "ms" => 1_000_000,
            "s" | "sec" | "secs" | "second" | "seconds" => NANOS_PER_SECOND,
            "m" | "min" | "mins" | "minute" | "minutes" => 60 * NANOS_PER_SECOND,
            "h" | "hour" | "hours" => 3_600 * NANOS_PER_SECOND,
            "d" | "day" | "days" => 86_400 * NANOS_PER_SECOND,
            _ => return Err(wrong("the units are ns, us, ms, s, m, h and d, in lower case")),
        };

        total_nanos = total_nanos.saturating_add(number.times(unit_nanos));

        if after.is_empty() {
            break;
        }
        rest = after;
        is_first = false;
    }

    let seconds =
        u64::try_from(total_nanos / NANOS_PER_SECOND).map_err(|_| wrong("it is too long"))?;
    Ok(Duration::new(seconds, (total_nanos % NANOS_PER_SECOND) as u32))
}

/// Parses a size in bytes: `4096`, `512Mi`, `1.5GiB`, `1GB`. Case does not matter.
///
/// `K`, `Ki` and `KiB` are 1024 bytes, and `KB` is 1000. `M`, `G` and `T` follow the same rule.
///
/// # Errors
/// A message that quotes the text and shows valid spellings.
pub fn size(text: &str) -> Result<u64, String> {
    let wrong = |why: &str| format!("{text:?} is not a size: {why}");
    let malformed = || wrong("write a number and a unit, such as 4096, 64MiB, 1.5GiB or 1GB");

    // A size is one term with an optional plus sign, and nothing after it.
    let trimmed = text.trim();
    let Some((number, unit, "")) = term(trimmed.strip_prefix('+').unwrap_or(trimmed)) else {
        return Err(malformed());
    };

    let unit = unit.to_ascii_lowercase();
    let unit_bytes = bytes_per_unit(&unit).ok_or_else(malformed)?;

    // A number of bytes must be whole.
    if unit_bytes == 1 && !number.fraction.is_empty() {
        return Err(malformed());
    }
    u64::try_from(number.times(unit_bytes)).map_err(|_| wrong("it is too large"))
}

/// The number of bytes in a unit of size, written in lower case. `None` if the unit is unknown.
fn bytes_per_unit(unit: &str) -> Option<u128> {
    if matches!(unit, "" | "b" | "byte" | "bytes") {
        return Some(1);
    }

    let (prefix, suffix) = unit.as_bytes().split_first()?;
    let power = match prefix {
        b'k' => 1,
        b'm' => 2,
        b'g' => 3,
        b't' => 4,
        _ => return None,
    };
    match suffix {
        b"" | b"i" | b"ib" => Some(1024u128.pow(power)),
        b"b" => Some(1000u128.pow(power)),
        _ => None,
    }
}

/// The digits before and after a decimal point.
struct Decimal<'a> {
    whole: &'a str,
    fraction: &'a str,
}

impl Decimal<'_> {
    /// Multiplies this number by `unit`, rounding to the nearest integer and saturating on
    /// overflow.
    fn times(&self, unit: u128) -> u128 {
        let value = |digits: &str| {
            let digits = digits.bytes().map(|digit| u128::from(digit - b'0'));
            digits.fold(0u128, |sum, digit| sum.saturating_mul(10).saturating_add(digit))
        };

        let fraction = &self.fraction[..self.fraction.len().min(FRACTION_DIGITS_MAX)];
        let scale = 10u128.pow(fraction.len() as u32);
        let part = value(fraction).saturating_mul(unit).saturating_add(scale / 2) / scale;
        value(self.whole).saturating_mul(unit).saturating_add(part)
    }
}

/// Parses a number and its optional unit at the start of `text`. Returns the number, the unit and
/// the remaining text.
fn term(text: &str) -> Option<(Decimal<'_>, &str, &str)> {
    let (whole, rest) = take(text, |c| c.is_ascii_digit());
    let fraction = rest.strip_prefix('.').map(|rest| take(rest, |c| c.is_ascii_digit()));
    let (fraction, rest) = fraction.unwrap_or(("", rest));
    let (unit, rest) = take(rest.trim_start_matches(SPACES), char::is_alphabetic);
    let has_digits = !whole.is_empty() || !fraction.is_empty();
    has_digits.then(|| (Decimal { whole, fraction }, unit, rest.trim_start_matches(SPACES)))
}

fn take(text: &str, belongs: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_the_sum_of_its_terms() {
        for (text, micros) in [
            ("0", 0),
            ("1.5", 1_500_000),
            (".5", 500_000),
            ("5.", 5_000_000),
            ("0.25ms", 250),
            ("250µs", 250),
            (" 12.5 ms\n", 12_500),
            ("2m03s", 123_000_000),
            ("1h30m", 5_400_000_000),
            ("1 hour 30 min", 5_400_000_000),
            ("1d01h", 90_000_000_000),
            ("0.1000000000000000000000000000000000000000001d", 8_640_000_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_micros(micros)), "{text}");
        }
        let milli = Duration::from_millis(1);
        assert_eq!(duration_in("50", milli), Ok(50 * milli));
        assert_eq!(duration_in("2s", milli), Ok(2000 * milli));
    }

    #[test]
    fn a_duration_that_rust_prints_is_read_back() {
        for nanos in [0, 7, 1_234, 1_234_567, 59_999_999_999, u64::MAX] {
            let printed = Duration::from_nanos(nanos);
            assert_eq!(duration(&format!("{printed:?}")), Ok(printed));
        }
    }

    #[test]
    fn an_ambiguous_duration_is_refused() {
        let huge = "9".repeat(60);
        for text in ["", "s", ".", "-1s", "1h30", "1 30s", "1,5s", "1.2.3s", "5M", "1e9d", &huge] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_unit_with_b_and_without_i_is_decimal() {
        for (text, bytes) in [
            ("4096", 4096),
            ("+7", 7),
            ("12 B", 12),
            ("1k", 1 << 10),
            ("64m", 64 << 20),
            ("1G", 1 << 30),
            ("512Mi", 512 << 20),
            ("64 mib", 64 << 20),
            ("1.5GiB", 3 << 29),
            ("2TiB", 2 << 40),
            ("1kB", 1_000),
            ("1GB", 1_000_000_000),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_size_is_refused() {
        for text in ["", "MiB", "12Q", "-1", "1.5", "1.5B", "1,5GiB", "1G1M", "99999999999GiB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }
}
