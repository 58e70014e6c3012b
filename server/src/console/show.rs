//! Formats names and numbers for display, for URLs and for shell commands. The templates do the
//! HTML escaping.

use super::limits::VALUE_BYTES_MAX;
use std::fmt::Write;
use std::time::Duration;

/// The placeholder for an absent value.
pub const NOTHING: &str = "–";

/// Formats arbitrary bytes. Invisible and bidirectional control characters are escaped, so that
/// distinct names stay distinguishable.
pub fn name(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\'' => text.push(c),
                _ => text.extend(c.escape_debug()),
            }
        }
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

/// Formats a whole text. Line breaks, tabs and backslashes stay as they are.
pub fn text(bytes: &[u8]) -> String {
    let is_kept = |byte: &u8| b"\n\t\\".contains(byte);
    let piece = |piece: &[u8]| match piece.split_last().filter(|(last, _)| is_kept(last)) {
        Some((last, rest)) => format!("{}{}", name(rest), char::from(*last)),
        None => name(piece),
    };
    bytes.split_inclusive(is_kept).map(piece).collect()
}

/// Formats the first bytes of a value or a payload for display.
pub fn value(value: &[u8]) -> String {
    value_up_to(value, VALUE_BYTES_MAX)
}

/// Formats the first `bytes_max` bytes of a value, and adds the total size if the value is longer.
pub fn value_up_to(value: &[u8], bytes_max: usize) -> String {
    match value.split_at_checked(bytes_max) {
        Some((head, [_, ..])) => format!("{}… ({})", name(head), bytes(value.len() as f64)),
        _ => name(value),
    }
}

/// Truncates text to a maximum number of characters, with an ellipsis.
pub fn short(text: &str, chars_max: usize) -> String {
    match text.chars().count() > chars_max {
        true => text.chars().take(chars_max - 1).chain(['…']).collect(),
        false => String::from(text),
    }
}

/// Percent-encodes a name for use in a URL's path or query.
pub fn encoded(name: &[u8]) -> String {
    percent_encoding::percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Quotes a name as the last argument of a bash command.
pub fn argument(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._:@-".contains(byte);
    let text = name(bytes);
    let dashes = if bytes.starts_with(b"-") { "-- " } else { "" };

    match bytes {
        // bash would truncate the name at the zero byte, and the command would act on another name.
        _ if bytes.contains(&0) => {
            "# this name contains a zero byte, so no command can take it".into()
        }
        [_, ..] if bytes.iter().all(is_plain) => format!("{dashes}{text}"),
        _ if text.as_bytes() == bytes && !text.contains('\'') => format!("{dashes}'{text}'"),
        _ => format!("{dashes}$'{}'", bytes.escape_ascii()),
    }
}

/// Returns the display term for a variant of a protocol enum. Some variants keep older names for
/// compatibility.
pub fn term(value: impl std::fmt::Debug) -> String {
    String::from(match client::text::kebab_case(value).as_str() {
        "buried" => "dead-lettered",
        "dead-full" => "dead-letter limit",
        "followed" => "dead-lettered-with-group",
        "orphaned" => "session-ended",
        "uncopied" => "none",
        other => other,
    })
}

/// Formats a count with thousands separators.
pub fn count(count: impl Into<u64>) -> String {
    let digits = count.into().to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number: with one decimal place if it is below 10, and as an integer otherwise.
pub fn number(number: f64) -> String {
    match number {
        0.05..9.95 => format!("{number:.1}").trim_end_matches(".0").into(),
        _ => count(number.round() as u64),
    }
}

pub fn rate(rate: f64) -> String {
    format!("{}/s", number(rate))
}

pub fn bytes(bytes: f64) -> String {
    scaled(bytes, 1024.0, &["B", "KiB", "MiB", "GiB", "TiB"])
}

pub fn micros(micros: f64) -> String {
    scaled(micros, 1000.0, &["µs", "ms", "s"])
}

pub fn percent(part: f64, whole: f64) -> String {
    or_nothing((whole > 0.0).then(|| format!("{} %", number(100.0 * part / whole))))
}

pub fn span(span: Option<Duration>) -> String {
    or_nothing(span.map(client::text::format_duration))
}

/// Formats a duration given in milliseconds. A duration of 0 is shown as unset.
pub fn millis(millis: u64) -> String {
    span((millis > 0).then(|| Duration::from_millis(millis)))
}

pub fn ago(ago: Duration) -> String {
    format!("{} ago", client::text::format_duration(ago))
}

pub fn or_nothing(text: Option<String>) -> String {
    text.unwrap_or_else(|| String::from(NOTHING))
}

fn scaled(mut amount: f64, step: f64, units: &[&str]) -> String {
    let mut unit = 0;
    while amount.round() >= step && unit + 1 < units.len() {
        amount /= step;
        unit += 1;
    }
    format!("{} {}", number(amount), units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_seen_in_a_name_is_spelled_out() {
        assert_eq!(name("grün/\"a\"".as_bytes()), "grün/\"a\"");
        assert_eq!(name("a\u{202e}b\n\\n".as_bytes()), r"a\u{202e}b\n\\n");
        assert_eq!(name(b"\xff\0"), r"\xff\0");
        assert_eq!(text(b"a\\\"\n\t\xff\r"), "a\\\"\n\t\\xff\\r");
    }

    #[test]
    fn a_shell_reads_an_argument_as_the_name_that_it_was() {
        let names: [&[u8]; 6] =
            [b"a/b", b"a b$(exit)", b"it's \"`", b"\xff\n\\", b"", "{ü,!}".as_bytes()];
        for name in names {
            let script = format!("printf %s {}", argument(name));
            let details =
                std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(details.stdout, name, "{script}");
        }
        assert_eq!(argument(b"--help"), "-- --help");
        assert!(argument(b"orders\0x").starts_with('#'));
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!([count(999_u64), count(1_234_567_u64)], ["999", "1,234,567"]);
        assert_eq!([micros(999.7), micros(2540.0), bytes(0.0)], ["1 ms", "2.5 ms", "0 B"]);
    }
}
