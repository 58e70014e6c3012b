//! Escapes control characters, so that untrusted text cannot send commands to a terminal.

use serde_json::Value;
use wire::text::{Readable, is_printable};

/// Escapes every unprintable character except line feeds and tabs. If `colours` is true, ANSI
/// colour codes are kept.
pub fn text(text: &str, colours: bool) -> String {
    let mut safe = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        let is_layout = c == '\n' || c == '\t';
        if is_printable(c) || is_layout || (colours && is_colour(&text[at..])) {
            safe.push(c);
        } else {
            safe += &text[at..at + c.len_utf8()].readable();
        }
    }
    safe
}

/// As [`text`], for bytes that need not be UTF-8.
pub fn payload(bytes: &[u8]) -> String {
    bytes.utf8_chunks().map(|it| text(it.valid(), false) + &it.invalid().readable()).collect()
}

/// Formats JSON on one line, escaping all unprintable characters. Standard JSON leaves DEL and the
/// C1 controls unescaped, and terminals act on them.
pub fn json(document: &Value) -> String {
    let mut safe = String::new();
    for c in document.to_string().chars() {
        match is_printable(c) {
            true => safe.push(c),
            false => {
                safe.extend(c.encode_utf16(&mut [0; 2]).iter().map(|it| format!("\\u{it:04x}")))
            }
        }
    }
    safe
}

/// True if the text begins with an ANSI colour code of the form that `Output::paint` writes.
fn is_colour(text: &str) -> bool {
    let code = text.strip_prefix("\x1b[");
    code.is_some_and(|code| code.trim_start_matches(|c: char| c.is_ascii_digit()).starts_with('m'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_layout_and_colours_pass() {
        let said = "\x1b[31mgröße\x1b[0m\n\t\x1b[2J\r\u{9b}";
        assert_eq!(text(said, true), "\x1b[31mgröße\x1b[0m\n\t\\x1b[2J\\r\\u{9b}");
        assert!(!text(said, false).contains('\x1b'));
    }

    #[test]
    fn a_document_keeps_its_value() {
        let document = serde_json::json!({ "key": "é\x1b\x7f\u{9b}\u{202e}\u{e0001}" });
        assert!(json(&document).chars().all(is_printable));
        assert_eq!(serde_json::from_str::<Value>(&json(&document)).unwrap(), document);
    }
}
