//! Replacements for those Lua `string` functions that could otherwise run for an unbounded time.

use std::ops::Range;

use mlua::{LuaString, MultiValue, Result, Value};

use super::pattern::{Capture, Matcher};
use super::{Call, Library, fail};
use crate::meter::Buffer;

pub(super) fn install(library: &Library) -> Result<()> {
    library.define("find", |call| search(call, Results::Find))?;
    library.define("match", |call| search(call, Results::Match))?;
    library.define("gsub", gsub)?;
    library.define("rep", rep)
}

/// Selects which values a pattern search returns.
#[derive(Clone, Copy, PartialEq)]
enum Results {
    /// For `string.find`: the bounds of the match, then its captures.
    Find,
    /// For `string.match`: the captures, or the whole match if the pattern has no captures.
    Match,
    /// For `scan`: the bounds of the match, followed by the same values as for `Match`.
    Scan,
}

/// Finds one match, and returns its bounds and captures. `prelude.lua` uses it to implement
/// `gmatch`, and also `gsub` when the replacement is a function or a table.
pub(super) fn scan(call: &Call) -> Result<MultiValue> {
    search(call, Results::Scan)
}

fn search(call: &Call, results: Results) -> Result<MultiValue> {
    let (subject, pattern) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let from = match call.integer_or(2, 1)? {
        position @ 0.. => (position as usize).saturating_sub(1).min(subject.len()),
        position => subject.len().saturating_sub(position.unsigned_abs() as usize),
    };
    let mut matcher = Matcher::new(call.meter, &subject, &pattern)?;
    let is_plain = || {
        !matches!(call.value(3), Value::Nil | Value::Boolean(false))
            || !pattern
                .iter()
                .take_while(|byte| **byte != 0)
                .any(|byte| b"^$*+?.([%-".contains(byte))
    };
    let found = if results == Results::Find && is_plain() {
        let offset = memchr::memmem::find(&subject[from..], &pattern);
        call.meter.tick(offset.unwrap_or(subject.len()))?;
        offset.map(|offset| from + offset..from + offset + pattern.len())
    } else {
        matcher.find(from)?
    };
    let Some(found) = found else { return Ok(MultiValue::from_iter([Value::Nil])) };
    let mut values = MultiValue::new();
    if results != Results::Match {
        values.extend([found.start + 1, found.end].map(|bound| Value::Integer(bound as i64)));
    }
    if results != Results::Find && matcher.captures.is_empty() {
        matcher.captures.push(Capture::Text(found));
    }
    for capture in matcher.captures {
        values.push_back(match capture {
            Capture::Text(range) => Value::String(call.lua.create_string(&subject[range])?),
            Capture::Position(offset) => Value::Integer(offset as i64 + 1),
            Capture::Open(_) => return fail("unfinished capture"),
        });
    }
    Ok(values)
}

/// Implements Lua's `string.gsub` for the case in which the replacement is a string.
fn gsub(call: &Call) -> Result<(LuaString, i64)> {
    let (subject, pattern) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let template =
        call.string(2).map_err(|_| call.bad_argument(2, "string/function/table expected"))?;
    let (template, limit) = (template.as_bytes(), call.integer_or(3, i64::MAX)?);
    let mut matcher = Matcher::new(call.meter, &subject, &pattern)?;
    let mut out = Buffer::new(call.meter);
    let (mut count, mut from, mut copied) = (0, 0, 0);
    while count < limit
        && let Some(found) = matcher.find(from)?
    {
        out.push(&subject[copied..found.start])?;
        (count, from, copied) = (count + 1, found.end + usize::from(found.is_empty()), found.end);
        call.meter.tick(template.len())?;
        expand(&template, &subject, found, &matcher.captures, &mut out)?;
        if matcher.anchored {
            break;
        }
    }
    out.push(&subject[copied..])?;
    Ok((out.finish(call.lua)?, count))
}

/// Appends a replacement in which `%0` to `%9` refer to the match and its captures.
fn expand(
    mut template: &[u8],
    subject: &[u8],
    found: Range<usize>,
    captures: &[Capture],
    out: &mut Buffer,
) -> Result<()> {
    while let Some(at) = memchr::memchr(b'%', template) {
        out.push(&template[..at])?;
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => out.push(&subject[found.clone()]),
            b'1' if captures.is_empty() => out.push(&subject[found.clone()]),
            digit @ b'1'..=b'9' => match captures.get(usize::from(digit - b'1')) {
                Some(Capture::Text(range)) => out.push(&subject[range.clone()]),
                Some(Capture::Position(offset)) => out.push((offset + 1).to_string().as_bytes()),
                Some(Capture::Open(_)) => fail("unfinished capture"),
                None => fail("invalid capture index"),
            },
            other => out.push(&[other]),
        }?;
        template = template.get(at + 2..).unwrap_or_default();
    }
    out.push(template)
}

fn rep(call: &Call) -> Result<LuaString> {
    let mut out = Buffer::new(call.meter);
    out.repeat(&call.string(0)?.as_bytes(), call.integer(1)?.max(0) as usize)?;
    out.finish(call.lua)
}
