//! Splits a simple script into tokens.

/// The maximum size of a simple script, including its comments, in bytes.
const SOURCE_BYTES_MAX: usize = 4 << 10;
/// The maximum number of tokens. It keeps a script below the limits of Lua's compiler, such as 200
/// levels of nesting.
const TOKENS_MAX: usize = 160;

/// Returns the text of each token, or `None` if the script is not simple. A string keeps its
/// quotes.
pub fn split(source: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut tokens) =
        ((source.len() <= SOURCE_BYTES_MAX).then_some(source)?, Vec::new());
    while tokens.len() <= TOKENS_MAX {
        let space = rest.split_off(..rest.len() - rest.trim_ascii_start().len())?;
        let length_of = |belongs: fn(&u8) -> bool| rest.iter().take_while(|it| belongs(it)).count();
        let length = match rest {
            [] => return Some(tokens),
            // This may start a comment of several lines.
            [b'-', b'-', b'[', ..] => return None,
            [b'-', b'-', ..] => {
                rest = &rest[length_of(|it| !is_line_break(it))..];
                continue;
            }
            [quote @ (b'"' | b'\''), text @ ..] => {
                let end =
                    text.iter().position(|it| it == quote || *it == b'\\' || is_line_break(it))?;
                (text[end] == *quote).then_some(end + 2)?
            }
            // Lua refuses a call whose parenthesis starts a line.
            [b'(', ..] if space.iter().any(is_line_break) => return None,
            [b'=' | b'~' | b'<' | b'>', b'=', ..] => 2,
            _ => length_of(|it| it.is_ascii_alphanumeric() || *it == b'_').max(1),
        };
        tokens.push(rest.split_off(..length)?);
    }
    None
}

fn is_line_break(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Returns the line of a token of `source`, counted from 1. As in Lua, CR LF and LF CR are one line
/// break each.
pub fn line_of(source: &[u8], token: &[u8]) -> usize {
    let (mut before, mut line) = (&source[..token.as_ptr().addr() - source.as_ptr().addr()], 1);
    while let [first, rest @ ..] = before {
        line += usize::from(is_line_break(first));
        before = before.strip_prefix(b"\r\n").or(before.strip_prefix(b"\n\r")).unwrap_or(rest);
    }
    line
}
