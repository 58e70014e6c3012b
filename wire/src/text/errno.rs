//! Message texts for operating system errors.

use alloc::string::String;

/// Removes every suffix such as ` (os error 111)` from a message. Rust appends these to
/// descriptions of I/O errors.
pub fn without_errno(message: &str) -> String {
    const MARK: &str = " (os error ";
    let mut parts = message.split(MARK);
    let mut text = String::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.split_once(')').filter(|(number, _)| number.parse::<u16>().is_ok()) {
            Some((_, rest)) => text.push_str(rest),
            None => text.extend([MARK, part]),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::without_errno;

    #[test]
    fn only_error_numbers_are_removed() {
        let two = "a: Broken pipe (os error 32); b: Connection refused (os error 111). Retry";
        assert_eq!(without_errno(two), "a: Broken pipe; b: Connection refused. Retry");
        for kept in ["", "a (os error of some kind)", "a (os error 5"] {
            assert_eq!(without_errno(kept), kept);
        }
    }
}
