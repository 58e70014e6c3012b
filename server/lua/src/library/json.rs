//! The `cjson` library. A general JSON crate does not fit: Lua strings need not be UTF-8, and the
//! output must match lua-cjson's.

use std::ops::RangeInclusive;

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::{Call, Library, fail, type_name};
use crate::convert::{entries, format_number, number};
use crate::meter::{Buffer, Meter, VALUE_STEPS};

/// The default limit on nesting depth. A script can lower the limit, but not raise it above this
/// value.
const MAX_DEPTH: i64 = 1000;

/// The `cjson` settings. They are reset before each script run.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    encode_depth: i64,
    decode_depth: i64,
    precision: i64,
    /// True to encode an excessively sparse array as a JSON object. False to raise an error.
    sparse_convert: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_invalid: bool,
    invalid_as_null: bool,
    decode_invalid: bool,
    keep_buffer: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            encode_depth: MAX_DEPTH,
            decode_depth: MAX_DEPTH,
            precision: 14,
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_invalid: false,
            invalid_as_null: false,
            decode_invalid: true,
            keep_buffer: true,
        }
    }
}

pub(super) fn install(library: &Library) -> Result<()> {
    const POSITIVE: RangeInclusive<i64> = 1..=i32::MAX as i64;
    const NATURAL: RangeInclusive<i64> = 0..=i32::MAX as i64;
    library.table.set("null", Value::NULL)?;
    library.define("encode", encode)?;
    library.define("decode", decode)?;
    setting(library, "encode_max_depth", |call, s| {
        integer(call, 0, &mut s.encode_depth, POSITIVE)
    })?;
    setting(library, "decode_max_depth", |call, s| {
        integer(call, 0, &mut s.decode_depth, POSITIVE)
    })?;
    setting(library, "encode_number_precision", |call, s| {
        integer(call, 0, &mut s.precision, 1..=14)
    })?;
    setting(library, "encode_keep_buffer", |call, s| switch(call, &mut s.keep_buffer))?;
    setting(library, "decode_invalid_numbers", |call, s| switch(call, &mut s.decode_invalid))?;
    setting(library, "encode_invalid_numbers", |call, s| {
        if !call.value(0).is_nil() {
            s.invalid_as_null = call.value(0).as_string().is_some_and(|word| *word == "null");
        }
        Ok(s.invalid_as_null || switch(call, &mut s.encode_invalid)?)
    })?;
    setting(library, "encode_sparse_array", |call, s| {
        Ok((
            switch(call, &mut s.sparse_convert)?,
            integer(call, 1, &mut s.sparse_ratio, NATURAL)?,
            integer(call, 2, &mut s.sparse_safe, NATURAL)?,
        ))
    })
}

/// Defines a `cjson` configuration function, such as `encode_max_depth`. `update` stores any
/// arguments of the call in the settings, and returns the resulting values to the script.
fn setting<R: mlua::IntoLuaMulti + 'static>(
    library: &Library,
    name: &'static str,
    update: fn(&Call, &mut Settings) -> Result<R>,
) -> Result<()> {
    library.define(name, move |call| {
        let mut settings = call.context.json.get();
        let values = update(call, &mut settings)?;
        call.context.json.set(settings);
        Ok(values)
    })
}

fn integer(call: &Call, index: usize, field: &mut i64, range: RangeInclusive<i64>) -> Result<i64> {
    *field = call.integer_or(index, *field)?;
    if !range.contains(field) {
        let (low, high) = range.into_inner();
        return Err(call.bad_argument(index, format!("expected integer between {low} and {high}")));
    }
    Ok(*field)
}

fn switch(call: &Call, field: &mut bool) -> Result<bool> {
    match call.value(0) {
        Value::Nil => {}
        Value::Boolean(truth) => *field = *truth,
        Value::String(word) if *word == "on" || *word == "off" => *field = *word == "on",
        _ => return Err(call.bad_argument(0, "invalid option")),
    }
    Ok(*field)
}

fn encode(call: &Call) -> Result<LuaString> {
    if call.args.len() != 1 {
        return Err(call.bad_argument(0, "expected 1 argument"));
    }
    let (meter, settings) = (call.meter, call.context.json.get());
    let mut encoder = Encoder { meter, settings, out: Buffer::new(meter) };
    encoder.value(call.value(0), 1)?;
    encoder.out.finish(call.lua)
}

struct Encoder<'a> {
    meter: &'a Meter,
    settings: Settings,
    out: Buffer<'a>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: i64) -> Result<()> {
        self.meter.tick(VALUE_STEPS)?;
        match value {
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Boolean(truth) => self.out.push(if *truth { b"true" } else { b"false" }),
            Value::Table(_) if depth > self.settings.encode_depth.min(MAX_DEPTH) => {
                fail(format!("Cannot serialise, excessive nesting ({depth})"))
            }
            Value::Table(table) => match self.array_length(table)? {
                0 => self.object(table, depth),
                length => self.array(table, length, depth),
            },
            _ if value.is_nil() || value.is_null() => self.out.push(b"null"),
            _ => self.number(value, "type not supported"),
        }
    }

    fn number(&mut self, value: &Value, otherwise: &str) -> Result<()> {
        match number(value) {
            None => fail(format!("Cannot serialise {}: {otherwise}", type_name(value))),
            Some(number) if !number.is_finite() && self.settings.invalid_as_null => {
                self.out.push(b"null")
            }
            Some(number) if !number.is_finite() && !self.settings.encode_invalid => {
                fail("Cannot serialise number: must not be NaN or Inf")
            }
            Some(number) => {
                self.out.push(format_number(number, self.settings.precision as usize).as_bytes())
            }
        }
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        self.out.push(b"\"")?;
        while let Some(at) =
            text.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\' | b'/' | 0x7f))
        {
            self.out.push(&text[..at])?;
            match ESCAPES.iter().find(|(_, byte)| *byte == text[at]) {
                Some((class, _)) => self.out.push(&[b'\\', *class])?,
                None => self.out.push(format!("\\u{:04x}", text[at]).as_bytes())?,
            }
            text = &text[at + 1..];
        }
        self.out.push(text)?;
        self.out.push(b"\"")
    }

    /// Returns a table's highest index if it is to be encoded as a JSON array, or 0 if as an
    /// object.
    fn array_length(&self, table: &Table) -> Result<i64> {
        let (mut highest, mut count) = (0, 0_i64);
        for entry in entries(self.meter, table)? {
            self.meter.tick(VALUE_STEPS)?;
            let (Value::Integer(index @ 1..), _) = entry? else { return Ok(0) };
            (highest, count) = (highest.max(index), count + 1);
        }
        let Settings { sparse_ratio, sparse_safe, sparse_convert, .. } = self.settings;
        if sparse_ratio == 0 || highest <= count.saturating_mul(sparse_ratio).max(sparse_safe) {
            Ok(highest)
        } else if sparse_convert {
            Ok(0)
        } else {
            fail("Cannot serialise table: excessively sparse array")
        }
    }

    fn array(&mut self, table: &Table, length: i64, depth: i64) -> Result<()> {
        for index in 1..=length {
            self.out.push(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth + 1)?;
        }
        self.out.push(b"]")
    }

    fn object(&mut self, table: &Table, depth: i64) -> Result<()> {
        self.out.push(b"{")?;
        for (index, entry) in entries(self.meter, table)?.enumerate() {
            let (key, value) = entry?;
            self.out.push(if index == 0 { b"" } else { b"," })?;
            if let Value::String(text) = &key {
                self.string(&text.as_bytes())?;
            } else {
                self.out.push(b"\"")?;
                self.number(&key, "table key must be a number or string")?;
                self.out.push(b"\"")?;
            }
            self.out.push(b":")?;
            self.value(&value, depth + 1)?;
        }
        self.out.push(b"}")
    }
}

/// The characters that may follow a backslash, with the bytes that they mean.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

fn decode(call: &Call) -> Result<Value> {
    if call.args.len() != 1 {
        return Err(call.bad_argument(0, "expected 1 argument"));
    }
    let text = call.string(0)?.as_bytes();
    call.meter.tick(text.len())?;
    let settings = call.context.json.get();
    let mut decoder = Decoder { lua: call.lua, meter: call.meter, settings, text: &text, at: 0 };
    let value = decoder.value(1)?;
    match decoder.peek() {
        None => Ok(value),
        Some(_) => Err(decoder.expected("the end")),
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    settings: Settings,
    text: &'a [u8],
    at: usize,
}

impl Decoder<'_> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.at) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    fn take(&mut self, token: &[u8]) -> bool {
        let found = self.peek().is_some() && self.text[self.at..].starts_with(token);
        self.at += if found { token.len() } else { 0 };
        found
    }

    /// Builds the error for an unexpected token at the current offset, using lua-cjson's token
    /// names.
    fn expected(&self, what: &str) -> Error {
        let found = match &self.text[self.at..] {
            [] => "T_END",
            [b'{', ..] => "T_OBJ_BEGIN",
            [b'}', ..] => "T_OBJ_END",
            [b'[', ..] => "T_ARR_BEGIN",
            [b']', ..] => "T_ARR_END",
            [b',', ..] => "T_COMMA",
            [b':', ..] => "T_COLON",
            [b'"', ..] => "T_STRING",
            [b'0'..=b'9', ..] => "T_NUMBER",
            _ => "invalid token",
        };
        self.error(what, found)
    }

    fn error(&self, expected: &str, found: &str) -> Error {
        Error::runtime(format!(
            "Expected {expected} but found {found} at character {}",
            self.at + 1
        ))
    }

    fn value(&mut self, depth: i64) -> Result<Value> {
        self.meter.tick(VALUE_STEPS)?;
        match self.peek() {
            Some(b'[' | b'{') if depth > self.settings.decode_depth.min(MAX_DEPTH) => {
                fail(format!(
                    "Found too many nested data structures ({depth}) at character {}",
                    self.at + 1
                ))
            }
            Some(b'"') => self.string().map(Value::String),
            Some(b'0'..=b'9' | b'-') => self.number(),
            _ if self.take(b"[") => self.array(depth).map(Value::Table),
            _ if self.take(b"{") => self.object(depth).map(Value::Table),
            _ if self.take(b"true") => Ok(Value::Boolean(true)),
            _ if self.take(b"false") => Ok(Value::Boolean(false)),
            _ if self.take(b"null") => Ok(Value::NULL),
            _ => self.number(),
        }
    }

    fn array(&mut self, depth: i64) -> Result<Table> {
        let table = self.lua.create_table()?;
        let mut length = 0_usize;
        while !self.take(b"]") {
            if length > 0 && !self.take(b",") {
                return Err(self.expected("comma or array end"));
            }
            length += 1;
            table.raw_set(length, self.value(depth + 1)?)?;
        }
        Ok(table)
    }

    fn object(&mut self, depth: i64) -> Result<Table> {
        let table = self.lua.create_table()?;
        let mut is_first = true;
        while !self.take(b"}") {
            if !std::mem::take(&mut is_first) && !self.take(b",") {
                return Err(self.expected("comma or object end"));
            }
            if self.peek() != Some(b'"') {
                return Err(self.expected("object key string"));
            }
            let key = self.string()?;
            if !self.take(b":") {
                return Err(self.expected("colon"));
            }
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(table)
    }

    fn number(&mut self) -> Result<Value> {
        let rest = &self.text[self.at..];
        let length =
            rest.iter().take_while(|b| b.is_ascii_alphanumeric() || b"+-.".contains(b)).count();
        let word = std::str::from_utf8(&rest[..length]).unwrap_or_default();
        let digits = word.strip_prefix('-').unwrap_or(word).as_bytes();
        let is_standard =
            matches!(digits, [b'0'] | [b'0', b'.' | b'e' | b'E', ..] | [b'1'..=b'9', ..]);
        match word.parse() {
            Ok(number) if is_standard || self.settings.decode_invalid => {
                self.at += length;
                Ok(Value::Number(number))
            }
            _ => Err(self.expected("value")),
        }
    }

    fn string(&mut self) -> Result<LuaString> {
        let mut out = Buffer::new(self.meter);
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            out.push(&rest[..plain])?;
            self.at += plain;
            match &rest[plain..] {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    let invalid = || self.error("value", "invalid unicode escape code");
                    let character = unicode_escape(&rest[plain..]).ok_or_else(invalid)?;
                    out.push(character.encode_utf8(&mut [0; 4]).as_bytes())?;
                    self.at += 6 * character.len_utf16();
                }
                [b'\\', class, ..] => {
                    let escape = ESCAPES.iter().find(|(known, _)| known == class);
                    out.push(&[escape
                        .ok_or_else(|| self.error("value", "invalid escape code"))?
                        .1])?;
                    self.at += 2;
                }
                _ => return Err(self.error("value", "unexpected end of string")),
            }
        }
        self.at += 1;
        out.finish(self.lua)
    }
}

/// Decodes `\uXXXX`, or a surrogate pair of two such escapes.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit, digit| Some(unit * 16 + char::from(*digit).to_digit(16)? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}
