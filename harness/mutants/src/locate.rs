//! Finds the text of an edit in a Rust file, regardless of how rustfmt has formatted it.

use crate::catalog::Edit;
use std::ops::Range;

/// A word, a string or character literal, or one punctuation character.
pub struct Token<'a> {
    text: &'a str,
    start: usize,
}

/// Splits code into tokens, without comments and trailing commas.
pub fn tokenize(code: &str) -> Vec<Token<'_>> {
    let mut tokens: Vec<Token> = Vec::new();
    let mut rest = code.trim_start();
    while !rest.is_empty() {
        let (text, tail) = rest.split_at(token_length(rest));
        if matches!(text, ")" | "]" | "}") {
            tokens.pop_if(|last| last.text == ",");
        }
        if !text.starts_with("//") {
            tokens.push(Token { text, start: code.len() - rest.len() });
        }
        rest = tail.trim_start();
    }
    tokens
}

fn token_length(code: &str) -> usize {
    let end = match code.as_bytes() {
        [b'/', b'/', ..] => code.find('\n'),
        [b'\'', b'\\', _, b'\'', ..] => Some(4),
        [b'\'', _, b'\'', ..] => Some(3),
        [b'"', rest @ ..] => {
            let mut is_escaped = false;
            let closes = |byte: &u8| {
                let closes = *byte == b'"' && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                closes
            };
            rest.iter().position(closes).map(|at| at + 2)
        }
        _ => code.find(|c: char| c.is_ascii() && !c.is_alphanumeric() && c != '_'),
    };
    end.unwrap_or(code.len()).max(1)
}

/// Returns the byte range of the text `edit.find`, which must occur exactly once in the functions
/// that the edit names.
pub fn locate(file: &[Token], edit: &Edit) -> Result<Range<usize>, String> {
    let (after, find) = (tokenize(&edit.after), tokenize(&edit.find));
    if find.is_empty() {
        return Err("`find` is empty".into());
    }
    let pattern: Vec<&str> = after.iter().chain(&find).map(|token| token.text).collect();
    let matches: Vec<&[Token]> = functions(file, &edit.function)
        .flat_map(|function| function.windows(pattern.len()))
        .filter(|window| window.iter().map(|token| &token.text).eq(&pattern))
        .collect();
    match matches[..] {
        [tokens @ [.., last]] => Ok(tokens[after.len()].start..last.start + last.text.len()),
        _ => Err(format!(
            "`{}` occurs {} times in `fn {}` of {}, and must occur once",
            edit.find,
            matches.len(),
            edit.function,
            edit.file
        )),
    }
}

/// The tokens of each function with this name.
fn functions<'a>(file: &'a [Token], name: &str) -> impl Iterator<Item = &'a [Token<'a>]> {
    let is_named = move |at: &usize| file[at - 1].text == "fn" && file[*at].text == name;
    (1..file.len()).filter(is_named).filter_map(|start| {
        let mut depth = 0;
        let length = file[start..].iter().position(|token| {
            match token.text {
                "(" | "[" | "{" => depth += 1,
                ")" | "]" | "}" => depth -= 1,
                _ => {}
            }
            depth == 0 && matches!(token.text, "}" | ";")
        })?;
        Some(&file[start..=start + length])
    })
}
