//! Parsers for the amounts in flags: `1KiB`, `500ms`, `50k`, `95%`. A number without a unit has the
//! unit that the flag's help names.

use jiff::Timestamp;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};
use wire::text;

/// The longest duration that a flag takes.
const DURATION_MAX: Duration = Duration::from_secs(1_000_000);

/// Parses a duration. A number alone is seconds.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let plain = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let duration = plain.map_or_else(|| text::duration(text), Ok)?;
    Ok(duration.min(DURATION_MAX))
}

/// Parses the length of a measurement, and returns it in seconds.
pub(super) fn seconds(text: &str) -> Result<f64, String> {
    match duration(text)? {
        Duration::ZERO => Err("a measurement must last longer than 0 s".into()),
        duration => Ok(duration.as_secs_f64()),
    }
}

/// Parses a duration that is a whole number of seconds.
pub(super) fn whole_seconds(text: &str) -> Result<u64, String> {
    match duration(text)? {
        duration if duration.subsec_nanos() == 0 => Ok(duration.as_secs()),
        _ => Err(format!("{text:?} is not a whole number of seconds")),
    }
}

/// Parses a duration, and returns it in milliseconds. A number alone is milliseconds.
pub(super) fn millis(text: &str) -> Result<u64, String> {
    let duration = text::duration_in(text, Duration::from_millis(1))?;
    Ok(duration.min(DURATION_MAX).as_millis() as u64)
}

/// Parses a size. A number alone is bytes.
pub(super) fn bytes<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    narrow(text, text::size(text)?)
}

/// Parses a size, and returns it in MiB. A number alone is MiB.
pub(super) fn mebibytes<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let mebibytes = text.parse().or_else(|_| text::size(text).map(|it| it.div_ceil(1 << 20)))?;
    narrow(text, mebibytes)
}

/// Parses a number of things. `k` is 1,000, `M` is a million, and `G` is a billion.
pub(super) fn count<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let wrong =
        || format!("{text:?} is not a count: write a whole number, such as 500, 50k or 1.5M");

    // The decimal units of sizes have the same factors.
    let digits = text.trim().replace('_', "");
    let count = match digits.chars().last() {
        Some('0'..='9' | 'k' | 'K' | 'm' | 'M' | 'g' | 'G') => text::size(&format!("{digits}B")),
        _ => return Err(wrong()),
    };
    narrow(text, count.map_err(|_| wrong())?)
}

/// Parses a rate per second: `0.5`, `50k` or `50k/s`.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    let number = text.strip_suffix("/s").unwrap_or(text);
    let rate = number.parse().or_else(|_| count::<u64>(number).map(|it| it as f64));
    rate.map_err(|_| format!("{text:?} is not a rate: write requests a second, such as 500 or 50k"))
}

/// Parses a percentage, or a fraction of at most 1: `95%` or `0.95`. Returns the fraction.
pub(super) fn fraction(text: &str) -> Result<f64, String> {
    let fraction = match text.trim().strip_suffix('%') {
        Some(percent) => percent.trim().parse().ok().map(|percent: f64| percent / 100.0),
        None => text.trim().parse().ok().filter(|fraction| *fraction <= 1.0),
    };
    fraction.filter(|it| it.is_finite() && *it >= 0.0).ok_or_else(|| {
        format!("{text:?} is neither a percentage, such as 5%, nor a fraction from 0 to 1")
    })
}

/// Parses a point in time: RFC 3339, or seconds since the Unix epoch.
pub(super) fn time(text: &str) -> Result<SystemTime, String> {
    let timestamp = match text.strip_prefix('@').unwrap_or(text).parse() {
        Ok(seconds) => Timestamp::from_second(seconds),
        Err(_) => text.parse(),
    };
    let seconds = timestamp.ok().and_then(|it| Duration::try_from(it.as_duration()).ok());
    seconds.map(|it| SystemTime::UNIX_EPOCH + it).ok_or_else(|| {
        format!(
            "{text:?} is not a time: write it with its date and zone, such as \
             2030-01-31T14:05:00Z, or in Unix seconds"
        )
    })
}

/// Returns a parser that refuses the values of `parse` outside `range`.
pub(super) fn within<T>(
    parse: fn(&str) -> Result<T, String>,
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: PartialOrd + Clone + std::fmt::Display,
{
    move |text| match parse(text)? {
        value if range.contains(&value) => Ok(value),
        value => Err(format!("{value} is not between {} and {}", range.start(), range.end())),
    }
}

fn narrow<T: TryFrom<u64>>(text: &str, number: u64) -> Result<T, String> {
    T::try_from(number).map_err(|_| format!("{text:?} is too large"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_number_has_the_unit_of_its_flag() {
        assert_eq!(duration("1e1"), Ok(Duration::from_secs(10)));
        assert_eq!(millis("250"), Ok(250));
        assert_eq!(bytes("128"), Ok(128_usize));
        assert_eq!(mebibytes("256"), Ok(256_u32));
        assert_eq!(count("100000"), Ok(100_000_usize));
        assert_eq!(rate("2.5"), Ok(2.5));
    }

    #[test]
    fn units_scale_an_amount() {
        assert_eq!(seconds("500ms"), Ok(0.5));
        assert_eq!(whole_seconds("2m"), Ok(120));
        assert_eq!(millis("2s"), Ok(2_000));
        assert_eq!(bytes("1KiB"), Ok(1_024_usize));
        assert_eq!(mebibytes("1GiB"), Ok(1_024_u32));
        assert_eq!(count("50k"), Ok(50_000_u32));
        assert_eq!(count("1.5M"), Ok(1_500_000_u32));
        assert_eq!(count("1_000"), Ok(1_000_u32));
        assert_eq!(rate("50k/s"), Ok(50_000.0));
        assert_eq!(fraction("95 %"), fraction("0.95"));
    }

    #[test]
    fn an_ambiguous_or_impossible_amount_is_refused() {
        for text in ["", "k", "1.5", "-1", "1KiB", "1kB", "1Ki", "5G"] {
            assert!(count::<u32>(text).is_err(), "{text}");
        }
        for text in ["95", "-5%", "nan", "inf%", "9:1"] {
            assert!(fraction(text).is_err(), "{text}");
        }
        for text in ["0", "nan", "-1", "5 parsecs"] {
            assert!(seconds(text).is_err(), "{text}");
        }
        assert!(whole_seconds("1500ms").is_err());
        assert!(within(fraction, 0.0..=1.0)("101%").is_err());
    }

    #[test]
    fn a_time_needs_its_zone() {
        let expected = SystemTime::UNIX_EPOCH + Duration::from_secs(1_735_689_599);
        for text in
            ["1735689599", "@1735689599", "2024-12-31T23:59:59Z", "2025-01-01 00:59:59+01:00"]
        {
            assert_eq!(time(text), Ok(expected), "{text}");
        }
        for text in ["14:05", "2024-12-31T23:59:59", "-5", "soon"] {
            assert!(time(text).is_err(), "{text}");
        }
    }
}
