//! Human-readable formatting and parsing of durations, numbers and enum variants.

use std::time::Duration;

/// Parses a duration such as `250ms`, `1.5s`, `1h30m` or a bare number of seconds. See
/// [`wire::text::duration`].
///
/// # Errors
/// A human-readable description of the problem.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    wire::text::duration(text)
}

/// Formats a duration with at most two components, such as `1.2s` or `2m03s`.
pub fn format_duration(span: Duration) -> String {
    let seconds = span.as_secs();
    let millis = span.subsec_millis();
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86_400;

    match seconds {
        0 => format!("{millis}ms"),
        1..60 => format!("{seconds}.{}s", millis / 100),
        60..3_600 => format!("{minutes}m{:02}s", seconds % 60),
        3_600..86_400 => format!("{hours}h{:02}m", minutes % 60),
        _ => format!("{days}d{:02}h", hours % 24),
    }
}

/// Returns the error message for a duration outside `min_ms..=max_ms`.
#[cold]
pub(crate) fn out_of_range(what: &str, min_ms: u32, max_ms: u32, got: Duration) -> String {
    let [min, max] = [min_ms, max_ms].map(|ms| exact_duration(Duration::from_millis(ms.into())));
    let range = if min_ms == 0 { format!("at most {max}") } else { format!("{min} to {max}") };
    format!("{what} must be {range}; got {}", exact_duration(got))
}

/// Formats a duration without rounding, as a user would type it: `60d`, `1h30m`.
fn exact_duration(span: Duration) -> String {
    const SECOND: u128 = 1_000_000_000;
    const UNITS: [(&str, u128); 7] = [
        ("d", 86_400 * SECOND),
        ("h", 3_600 * SECOND),
        ("m", 60 * SECOND),
        ("s", SECOND),
        ("ms", 1_000_000),
        ("us", 1_000),
        ("ns", 1),
    ];

    // Do not print `u32::MAX` seconds as an exact value. The Python package clamps all longer
    // durations to it, including infinity.
    if span == Duration::from_secs(u32::MAX.into()) {
        return String::from("more than 136 years");
    }

    let mut text = String::new();
    let mut left = span.as_nanos();
    for (unit, nanos) in UNITS {
        if left >= nanos {
            text += &format!("{}{unit}", left / nanos);
            left %= nanos;
        }
    }
    if text.is_empty() { String::from("0s") } else { text }
}

/// Formats sorted numbers as ranges, such as `0-3, 7`.
pub fn format_ranges(numbers: &[u32]) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for n in numbers {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == *n => *last = *n,
            _ => runs.push((*n, *n)),
        }
    }

    let run = |(from, to): (u32, u32)| match from == to {
        true => from.to_string(),
        false => format!("{from}-{to}"),
    };
    match runs.is_empty() {
        true => String::from("-"),
        false => runs.into_iter().map(run).collect::<Vec<_>>().join(", "),
    }
}

/// Formats an enum variant in kebab case: `TimedOut` becomes `timed-out`.
pub fn kebab_case(choice: impl std::fmt::Debug) -> String {
    let mut word = String::new();
    for character in format!("{choice:?}").chars() {
        if character.is_ascii_uppercase() && !word.is_empty() {
            word.push('-');
        }
        word.push(character.to_ascii_lowercase());
    }
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_short() {
        let spans = [5, 1_250, 59_999, 123_000, 3_600_000, 90_000_000];
        let formatted = spans.map(|ms| format_duration(Duration::from_millis(ms)));
        assert_eq!(formatted, ["5ms", "1.2s", "59.9s", "2m03s", "1h00m", "1d01h"]);
    }

    #[test]
    fn a_printed_time_is_read_back() {
        for ms in [5, 1_200, 123_000, 5_400_000, 90_000_000] {
            assert_eq!(
                parse_duration(&format_duration(Duration::from_millis(ms))),
                Ok(Duration::from_millis(ms))
            );
        }
    }

    #[test]
    fn numbers_in_a_row_are_a_range() {
        assert_eq!(format_ranges(&[]), "-");
        assert_eq!(format_ranges(&[0, 1, 2, 3, 7]), "0-3, 7");
        assert_eq!(format_ranges(&[5]), "5");
    }
}
