//! The resume token, with which a process takes over a lock from an earlier session.

use crate::core::{Mode, SessionId};
use std::fmt;

/// A grant's session, fencing token and mode. The text form is `SESSION.FENCE.MODE`, with the
/// session in hex.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Token {
    pub session: SessionId,
    pub fence: u64,
    pub mode: Mode,
}

impl Token {
    /// Parses the text form. Returns `None` if it is malformed.
    pub fn read(text: &str) -> Option<Token> {
        let mut parts = text.trim().split('.');
        let session = parts.next()?;
        let fence = parts.next()?;
        let mode = parts.next()?;
        if parts.next().is_some() || session.len() != 32 {
            return None;
        }

        let session = u128::from_str_radix(session, 16).ok()?.to_be_bytes();
        let mode = Mode::from_number(mode.parse().ok()?)?;
        Some(Token { session, fence: fence.parse().ok()?, mode })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let session = u128::from_be_bytes(self.session);
        write!(f, "{session:032x}.{}.{}", self.fence, self.mode.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_was_printed_and_nothing_else_is_one() {
        let token = Token { session: [7; 16], fence: 4711, mode: Mode::Shared };
        let text = token.to_string();
        assert_eq!(Token::read(&format!("{text}\n")), Some(token));
        for other in ["", "7.4711.1", &text[1..], &format!("{text}.1"), &text.replace(".1", ".9")] {
            assert_eq!(Token::read(other), None, "{other}");
        }
    }
}
