//! Formats user-supplied bytes as text that is safe to print, or as quoted shell words.

use alloc::format;
use alloc::string::String;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// The Hangul fillers, which Unicode classes as letters although they are invisible.
const FILLERS: [char; 4] = ['\u{115f}', '\u{1160}', '\u{3164}', '\u{ffa0}'];

/// Formats names and values as text that is safe to print.
pub trait Readable {
    /// Formats the bytes as one line of text. Valid UTF-8 is kept. Backslashes, control characters,
    /// invisible characters and invalid bytes are escaped, so the text cannot control a terminal
    /// and distinct names stay distinct.
    fn readable(&self) -> String;
}

impl Readable for [u8] {
    fn readable(&self) -> String {
        let mut text = String::with_capacity(self.len());
        for chunk in self.utf8_chunks() {
            for c in chunk.valid().chars() {
                match u8::try_from(c) {
                    _ if c != '\\' && is_printable(c) => text.push(c),
                    Ok(byte) if byte.is_ascii() => text.extend(byte.escape_ascii().map(char::from)),
                    _ => text.extend(c.escape_unicode()),
                }
            }
            text.extend(chunk.invalid().escape_ascii().map(char::from));
        }
        text
    }
}

impl Readable for str {
    fn readable(&self) -> String {
        self.as_bytes().readable()
    }
}

/// True if a terminal displays the character, and does not interpret it, hide it or reorder the
/// text around it.
pub fn is_printable(c: char) -> bool {
    if c.is_ascii() {
        return !c.is_ascii_control();
    }

    match c.general_category_group() {
        GeneralCategoryGroup::Other | GeneralCategoryGroup::Separator => false,
        _ => !FILLERS.contains(&c),
    }
}

/// Quotes the bytes as one word of a shell command. The `$'...'` form of bash and zsh is used only
/// for unprintable bytes.
pub fn shell_word(bytes: &[u8]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._:@,+-".contains(c);
    match core::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => String::from(text),
        Ok(text) if text.chars().all(is_printable) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => format!("$'{}'", bytes.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn text_in_any_script_stays_as_it_is() {
        for text in ["it's \"a\" b/{7}", "größe", "注文/42", "हिन्दी", "e\u{301}", "🔒"]
        {
            assert_eq!(text.readable(), text);
        }
    }

    #[test]
    fn whatever_a_terminal_acts_on_is_escaped() {
        assert_eq!("a\x1b[2J\r\n\x7f".readable(), r"a\x1b[2J\r\n\x7f");
        assert_eq!("\u{9b}\u{202e}\u{200b}".readable(), r"\u{9b}\u{202e}\u{200b}");
        assert_eq!("\u{a0}\u{2028}\u{3164}\u{e000}".readable(), r"\u{a0}\u{2028}\u{3164}\u{e000}");
        assert_eq!(b"\x9b\xff\\n".readable(), r"\x9b\xff\\n");
    }

    #[test]
    fn a_shell_reads_a_word_back_byte_for_byte() {
        let all: Vec<u8> = (1..=255).collect();
        let words = ["jobs/a", "", "a b", "it's $HOME `x` \\ !", "~", "{a,b}", "größe", "a\nb'"];
        for bytes in words.map(str::as_bytes).into_iter().chain([&all[..]]) {
            let word = shell_word(bytes);
            assert!(word.chars().all(is_printable), "{word}");
            let script = format!("printf '<%s>' {word}");
            let printed = Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
            assert_eq!(printed, [b"<", bytes, b">"].concat(), "{word}");
        }
    }
}
