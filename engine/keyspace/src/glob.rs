//! The patterns of `KEYS`, the scans and `PSUBSCRIBE`: `*`, `?`, `[a-z]`, `[^a]` and `\`.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

/// A parsed glob pattern. Matching takes O(pattern length × text length) time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern(Vec<Token>);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Token {
    Star,
    Any,
    Byte(u8),
    Class(Box<[bool; 256]>),
}

impl Pattern {
    /// The maximum length of a pattern, in bytes.
    pub const BYTES_MAX: usize = 2048;

    /// Parses a pattern. Returns `None` if it is too long.
    pub fn new(mut text: &[u8]) -> Option<Pattern> {
        if text.len() > Pattern::BYTES_MAX {
            return None;
        }
        let mut tokens = Vec::new();
        loop {
            let token;
            (token, text) = match text {
                [] => return Some(Pattern(tokens)),
                [b'*', rest @ ..] => (Token::Star, rest),
                [b'?', rest @ ..] => (Token::Any, rest),
                [b'[', rest @ ..] => class(rest),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Token::Byte(*byte), rest),
            };
            tokens.push(token);
        }
    }

    /// The pattern that matches everything.
    pub fn any() -> Pattern {
        Pattern(vec![Token::Star])
    }

    /// Returns the pattern's literal prefix, with which every matching text starts.
    pub fn prefix(&self) -> impl Iterator<Item = u8> {
        self.0.iter().map_while(|it| if let Token::Byte(byte) = it { Some(*byte) } else { None })
    }

    /// Whether the whole text matches.
    pub fn matches(&self, text: &[u8]) -> bool {
        self.matches_within(text, usize::MAX).0
    }

    /// Like [`Pattern::matches`], but also returns the number of its steps. It gives up after
    /// `steps_max` of them.
    pub fn matches_within(&self, text: &[u8], steps_max: usize) -> (bool, usize) {
        // On a mismatch, let the most recent `*` match one more byte of `text`, and retry the rest
        // of the pattern. `star` has the pattern and text positions after that `*`. Extending an
        // earlier `*` never helps, because the most recent one can absorb the extra bytes instead.
        let (mut token, mut at, mut star) = (0, 0, None);
        let mut steps = 0;
        while let Some(byte) = text.get(at) {
            steps += 1;
            match (self.0.get(token), star) {
                _ if steps > steps_max => return (false, steps),
                (Some(Token::Star), _) if token + 1 == self.0.len() => return (true, steps),
                (Some(Token::Star), _) => (token, star) = (token + 1, Some((token + 1, at))),
                (Some(Token::Any), _) => (token, at) = (token + 1, at + 1),
                (Some(Token::Byte(it)), _) if it == byte => (token, at) = (token + 1, at + 1),
                (Some(Token::Class(it)), _) if it[usize::from(*byte)] => {
                    (token, at) = (token + 1, at + 1);
                }
                (_, Some((after, from))) => {
                    (token, at, star) = (after, from + 1, Some((after, from + 1)));
                }
                (_, None) => return (false, steps),
            }
        }

        let stars = self.0[token..].iter().take_while(|it| **it == Token::Star).count();
        (token + stars == self.0.len(), steps + stars)
    }
}

/// Parses a character class, starting after its `[`. The class ends at `]` or at the end of the
/// pattern.
fn class(text: &[u8]) -> (Token, &[u8]) {
    let is_negated = text.first() == Some(&b'^');
    let (mut text, mut members) = (&text[usize::from(is_negated)..], Box::new([is_negated; 256]));
    loop {
        let (from, to);
        (from, to, text) = match text {
            [] => return (Token::Class(members), text),
            [b'\\', byte, rest @ ..] => (byte, byte, rest),
            [b']', rest @ ..] => return (Token::Class(members), rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [byte, rest @ ..] => (byte, byte, rest),
        };
        members[usize::from(*from)..=usize::from(*to)].fill(!is_negated);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        let matches = |pattern: &str, text: &str| {
            Pattern::new(pattern.as_bytes()).unwrap().matches(text.as_bytes())
        };
        for (pattern, yes, no) in [
            ("h?llo", "hallo", "hllo"),
            ("h*llo", "hllllo", "hllo!"),
            ("h[ae]llo", "hello", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("h[c-a]llo", "hbllo", "hdllo"),
            (r"a\*", "a*", "ab"),
            (r"[\]]", "]", "\\"),
            ("a[b", "ab", "a["),
            ("*a*b**", "xaxb", "xbxa"),
            ("", "", "a"),
        ] {
            assert!(matches(pattern, yes) && !matches(pattern, no), "{pattern}");
        }
        assert!(!matches(&format!("{}b", "a*".repeat(200)), &"a".repeat(500)));
        assert!(Pattern::new(br"ab\*c?d").unwrap().prefix().eq(*b"ab*c"));
    }
}
