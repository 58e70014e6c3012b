//! A matcher for Lua 5.1 patterns that observes the time limit and bounds its recursion. Lua's
//! built-in matcher does neither.

use std::ops::Range;

use mlua::Result;

use super::fail;
use crate::meter::Meter;

const MAX_CAPTURES: usize = 32;

/// The limit on nested backtracking points, each of which takes stack space.
const MAX_DEPTH: usize = 500;

#[derive(Clone)]
pub enum Capture {
    /// The start offset of a capture whose closing parenthesis has not been reached.
    Open(usize),
    Text(Range<usize>),
    /// A position capture, written `()` in the pattern: the offset at which it matched.
    Position(usize),
}

pub struct Matcher<'a> {
    meter: &'a Meter,
    subject: &'a [u8],
    pattern: &'a [u8],
    pub anchored: bool,
    /// The captures of the last match.
    pub captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    pub fn new(meter: &'a Meter, subject: &'a [u8], pattern: &'a [u8]) -> Result<Matcher<'a>> {
        meter.tick(pattern.len())?;
        // In Lua 5.1 a zero byte ends the pattern.
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        let anchored = pattern.starts_with(b"^");
        let pattern = &pattern[usize::from(anchored)..];
        Ok(Matcher { meter, subject, pattern, anchored, captures: Vec::new() })
    }

    /// The first match that starts at or after `from`.
    pub fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        for start in from..=self.subject.len() {
            self.captures.clear();
            if let Some(end) = self.run(start, self.pattern, 0)? {
                return Ok(Some(start..end));
            }
            if self.anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Matches `pattern` against the subject from offset `at`, and returns the offset at which the
    /// match ends. If there is no match, `captures` is left unchanged.
    fn run(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Result<Option<usize>> {
        if depth > MAX_DEPTH {
            return fail("pattern too complex");
        }
        loop {
            self.meter.tick(1)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return fail("unbalanced pattern"),
                [b'%', b'f', rest @ ..] => self.frontier(at, rest)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => {
                    let (class, rest) = split_class(pattern)?;
                    let found = self.accepts(class, at)?;
                    match rest {
                        [b'?', rest @ ..] => {
                            if found && let Some(end) = self.run(at + 1, rest, depth + 1)? {
                                return Ok(Some(end));
                            }
                            (Some(at), rest)
                        }
                        [b'*', rest @ ..] => return self.longest(at, 0, class, rest, depth),
                        [b'+', rest @ ..] => return self.longest(at, 1, class, rest, depth),
                        [b'-', rest @ ..] => return self.shortest(at, class, rest, depth),
                        _ => (found.then_some(at + 1), rest),
                    }
                }
            };
            let Some(next) = next else { return Ok(None) };
            (at, pattern) = (next, rest);
        }
    }

    fn accepts(&self, class: &[u8], at: usize) -> Result<bool> {
        self.meter.tick(class.len())?;
        Ok(self.subject.get(at).is_some_and(|byte| in_class(class, *byte)))
    }

    fn longest(
        &mut self,
        at: usize,
        least: usize,
        class: &[u8],
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut last = at;
        while self.accepts(class, last)? {
            last += 1;
        }
        for next in (at + least..=last).rev() {
            if let Some(end) = self.run(next, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        mut at: usize,
        class: &[u8],
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        loop {
            let end = self.run(at, rest, depth + 1)?;
            if end.is_some() || !self.accepts(class, at)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(
        &mut self,
        capture: Capture,
        at: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == MAX_CAPTURES {
            return fail("too many captures");
        }
        self.captures.push(capture);
        let end = self.run(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Result<Option<usize>> {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| {
            if let Capture::Open(start) = capture { Some((index, *start)) } else { None }
        });
        let Some((index, start)) = innermost else { return fail("invalid pattern capture") };
        self.captures[index] = Capture::Text(start..at);
        let end = self.run(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1_usize;
        for (offset, byte) in self.subject.iter().enumerate().skip(at + 1) {
            self.meter.tick(1)?;
            if *byte == close {
                unclosed -= 1;
                if unclosed == 0 {
                    return Ok(Some(offset + 1));
                }
            } else if *byte == open {
                unclosed += 1;
            }
        }
        Ok(None)
    }

    fn frontier<'p>(&self, at: usize, pattern: &'p [u8]) -> Result<(Option<usize>, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return fail("missing '[' after '%f' in pattern");
        }
        let (set, rest) = split_class(pattern)?;
        self.meter.tick(set.len())?;
        // Lua's frontier pattern `%f[set]` matches at a position where the previous byte is outside
        // the set and the next is inside it. The byte before the subject's start and the byte after
        // its end count as `\0`.
        let inside = |at: usize| in_class(set, self.subject.get(at).copied().unwrap_or(0));
        Ok(((!inside(at.wrapping_sub(1)) && inside(at)).then_some(at), rest))
    }

    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(Capture::Text(range)) => {
                self.meter.tick(range.len())?;
                let repeats = self.subject[at..].starts_with(&self.subject[range.clone()]);
                Ok(repeats.then_some(at + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => fail("invalid capture index"),
        }
    }
}

/// Splits off the character class that a non-empty pattern starts with: `x`, `%x` or `[set]`.
fn split_class(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let length = match pattern {
        [b'%'] => return fail("malformed pattern (ends with '%')"),
        [b'%', ..] => 2,
        [b'[', rest @ ..] => {
            // A `]` at the start of a set is a literal, and does not close the set.
            let mut at = 1 + usize::from(rest.starts_with(b"^"));
            loop {
                let Some(byte) = pattern.get(at) else {
                    return fail("malformed pattern (missing ']')");
                };
                at += 1 + usize::from(*byte == b'%');
                if pattern.get(at) == Some(&b']') {
                    break at + 1;
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(length))
}

fn in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => in_named_class(*letter, byte),
        [b'[', b'^', members @ .., b']'] => !in_set(members, byte),
        [b'[', members @ .., b']'] => in_set(members, byte),
        _ => class == [byte],
    }
}

fn in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (found, rest) = match members {
            [] => return false,
            [b'%', class, rest @ ..] => (in_named_class(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if found {
            return true;
        }
        members = rest;
    }
}

fn in_named_class(class: u8, byte: u8) -> bool {
    let found = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    found != class.is_ascii_uppercase()
}
