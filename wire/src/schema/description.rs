//! The description that each message declaration generates: its fields, their constraints and its
//! documentation.

use super::request::Call;
use crate::WireError;
use crate::header::Kind;
use alloc::string::String;
use alloc::vec::Vec;

/// The description of a message.
pub struct Message {
    /// The message's kind.
    pub kind: Kind,
    /// The message's name.
    pub name: &'static str,
    /// The lines of the message's documentation.
    pub doc: &'static [&'static str],
    /// The size of the fixed part, in bytes.
    pub fixed: usize,
    /// The fields, in wire order.
    pub fields: &'static [FieldRow],
    /// A function that appends the encoded body of an example message.
    pub example: fn(&mut Vec<u8>),
    /// A function that decodes a body without rkyv and visits each field.
    pub decode: Reader,
    /// A function that reads a body in place with rkyv and visits each field.
    #[cfg(feature = "archive")]
    pub view: Reader,
    /// A function that decodes a body without rkyv and serializes it again with rkyv.
    #[cfg(feature = "archive")]
    pub archived: fn(&[u8]) -> Result<Vec<u8>, WireError>,
}

/// A function that decodes a body and passes each field's name and value to a visitor.
pub type Reader = fn(&[u8], &mut dyn FnMut(&'static str, Value<'_>)) -> Result<(), WireError>;

/// The description of a declared field.
pub struct FieldRow {
    /// The field's name.
    pub name: &'static str,
    /// The field's declared type (see `schema/declare.rs`).
    pub word: &'static str,
    /// The field's declared range of valid values, or an empty string if it has none.
    pub range: &'static str,
    /// The lines of the field's documentation.
    pub doc: &'static [&'static str],
    /// The numbers and names of the variants, if the field is an enumeration.
    pub choices: &'static [(u8, &'static str)],
}

/// The value of a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Value<'a> {
    /// An 8-bit unsigned integer, or an enumeration.
    U8(u8),
    /// A 16-bit unsigned integer.
    U16(u16),
    /// A 32-bit unsigned integer.
    U32(u32),
    /// A 64-bit unsigned integer.
    U64(u64),
    /// A 16-byte id.
    Id([u8; 16]),
    /// A byte string.
    Bytes(&'a [u8]),
}

/// The position and description of a field in a message's fixed part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// The field's offset in the fixed part of the message body, in bytes.
    pub at: usize,
    /// The field's size in the fixed part of the message body, in bytes.
    pub size: usize,
    /// The field's name.
    pub name: &'static str,
    /// The wire type: `u8`, `u16`, `u32`, `u64`, `id` or `bytes`.
    pub ty: &'static str,
    /// The field's documentation.
    pub doc: String,
    /// The constraint on this field in a valid request, or an empty string if there is none.
    pub must: String,
}

impl Message {
    /// Returns the layout of the message's fixed part.
    pub fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for field in self.fields {
            if field.word == "call" {
                // A call identity has several rows.
                for (name, ty, must, doc) in Call::FIELDS {
                    let at = end_of(&rows);
                    let size = size_of_type(ty);
                    rows.push(Row { at, size, name, ty, doc: doc.into(), must: must.into() });
                }
            } else {
                rows.push(field.row(end_of(&rows)));
            }
        }

        assert_eq!(end_of(&rows), self.fixed, "the rows of {} are its fixed part", self.name);
        rows
    }

    /// Returns the message's documentation as a single line.
    pub fn text(&self) -> String {
        text(self.doc)
    }
}

impl FieldRow {
    /// Returns the row of a field that is not a call identity, and starts at the offset `at`.
    fn row(&self, at: usize) -> Row {
        let ty = match self.word {
            "u8" | "u16" | "u32" | "u64" => self.word,
            "id" | "session" => "id",
            "name" | "value" | "bytes" => "bytes",
            // Any other word names an enumeration.
            _ => "u8",
        };
        let size = size_of_type(ty);
        Row { at, size, name: self.name, ty, doc: text(self.doc), must: self.describe_constraint() }
    }

    /// Describes the field's constraint for the protocol reference, by the type (`word`) with which
    /// the field is declared. Returns an empty string if there is no constraint.
    fn describe_constraint(&self) -> String {
        // `range` is the source text of the field's constraint, such as `(1..=MAX)` or `(A | B)`.
        let range = self.range.trim_start_matches('(').trim_end_matches(')');
        match self.word {
            "session" => "not all zero".into(),
            "name" => "1 to `NAME_BYTES_MAX` bytes".into(),
            "value" => "at most `VALUE_BYTES_MAX` bytes".into(),
            "bytes" => match range.split_once("..=") {
                Some((_, max)) => alloc::format!("at most {} bytes", format_bound(max)),
                None => String::new(),
            },
            _ if !self.choices.is_empty() => self.list_allowed_variants(range),
            // Any other field is an integer, or an id, which has no range.
            _ => match range.split_once("..=") {
                Some((min, max)) if min.trim() == max.trim() => format_bound(min),
                Some((min, max)) => {
                    alloc::format!("{} to {}", format_bound(min), format_bound(max))
                }
                None => String::new(),
            },
        }
    }

    /// Lists the numbers of the enumeration's variants that `range`, such as `A | B`, allows. An
    /// empty range allows all of them.
    fn list_allowed_variants(&self, range: &str) -> String {
        let is_allowed = |name: &str| {
            range.is_empty() || range.split('|').any(|path| path.trim().ends_with(name))
        };
        let allowed = self.choices.iter().filter(|(_, name)| is_allowed(name));
        let numbers: Vec<String> = allowed.map(|(number, _)| alloc::format!("{number}")).collect();
        numbers.join(", ")
    }
}

/// Formats a bound for the protocol reference, with the names of limits in backticks.
fn format_bound(bound: &str) -> String {
    let bound = bound.trim();
    if bound.starts_with(|c: char| c.is_ascii_digit()) {
        bound.into()
    } else {
        alloc::format!("`{bound}`")
    }
}

/// Joins the lines of a documentation comment and removes its links.
fn text(lines: &[&str]) -> String {
    let lines: Vec<&str> = lines.iter().map(|line| line.trim()).collect();
    lines.join(" ").replace("[`", "`").replace("`]", "`")
}

/// The offset at which `rows` end. The next row starts there, because there is no padding.
fn end_of(rows: &[Row]) -> usize {
    rows.last().map_or(0, |last| last.at + last.size)
}

/// The number of bytes that a field of the wire type `ty` occupies in a message's fixed part.
fn size_of_type(ty: &str) -> usize {
    match ty {
        "u8" => 1,
        "u16" => 2,
        "u32" => 4,
        "u64" | "bytes" => 8,
        // An id.
        _ => 16,
    }
}
