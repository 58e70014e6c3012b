//! The value types of requests and responses, each with its parser, its formatter and its JSON
//! Schema.

use crate::gateway::Problem;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt::{self, Write};
use std::str::FromStr;
use std::time::Duration;

/// The cap on a request's wait. Proxies time out requests that take longer.
pub const WAIT_MAX: Duration = Duration::from_secs(55);

/// The phrase in a serde error message that marks a value as well-formed but out of range.
/// `parse_problem` searches for it, because serde's errors carry only a message and no error kind.
const OUT_OF_RANGE: &str = "the length must be";

/// Converts a serde error message to a problem, distinguishing out-of-range values from malformed
/// ones.
pub fn parse_problem(detail: String) -> Problem {
    if detail.contains(OUT_OF_RANGE) {
        Problem::invalid(detail)
    } else {
        Problem::malformed(detail)
    }
}

/// Implements serde and `JsonSchema` for a type through its `Display` and `FromStr`.
macro_rules! textual {
    ($type:ident, $schema:tt) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                out.collect_str(self)
            }
        }
        textual!(read $type, $schema);
    };
    (read $type:ident, $schema:tt) => {
        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
            }
        }
        impl schemars::JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($type).into()
            }
            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                let mut schema = schemars::json_schema!($schema);
                schema.insert("type".into(), "string".into());
                schema
            }
        }
    };
}
pub(super) use textual;

/// Declares an enum that mirrors a wire protocol enum and is serialized as a JSON string.
macro_rules! choice {
    ($(#[$doc:meta])* $type:ident = $of:ty { $($word:ident),* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(rename_all = "kebab-case")]
        #[schemars(inline)]
        pub enum $type { $($word),* }

        impl From<$type> for $of {
            fn from(word: $type) -> $of {
                match word { $($type::$word => <$of>::$word),* }
            }
        }
        impl From<$of> for $type {
            fn from(word: $of) -> $type {
                match word { $(<$of>::$word => $type::$word),* }
            }
        }
    };
}
pub(super) use choice;

/// A name of `MIN` to `MAX` bytes. In JSON it is a string in which `%`, control characters and
/// invalid UTF-8 are percent-encoded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Bytes<const MIN: usize, const MAX: usize>(pub Vec<u8>);
/// The name of a lock or a queue, or a cache key.
pub type Name = Bytes<1, { wire::limits::NAME_BYTES_MAX }>;
/// A prefix of a [`Name`].
pub type Prefix = Bytes<0, { wire::limits::NAME_BYTES_MAX }>;
/// A message group, a tag or a note.
pub type Label = Bytes<0, { wire::limits::LABEL_BYTES_MAX }>;

impl<const MIN: usize, const MAX: usize> Bytes<MIN, MAX> {
    pub fn of(bytes: &[u8]) -> Self {
        Bytes(bytes.to_vec())
    }
}

impl<const MIN: usize, const MAX: usize> fmt::Display for Bytes<MIN, MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                match c == '%' || c.is_ascii_control() {
                    true => write!(f, "%{:02X}", c as u8)?,
                    false => f.write_char(c)?,
                }
            }

            for byte in chunk.invalid() {
                write!(f, "%{byte:02X}")?;
            }
        }
        Ok(())
    }
}

impl<const MIN: usize, const MAX: usize> Serialize for Bytes<MIN, MAX> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de, const MIN: usize, const MAX: usize> Deserialize<'de> for Bytes<MIN, MAX> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Read;

        impl Visitor<'_> for Read {
            type Value = Vec<u8>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("text")
            }

            /// Accepts bytes from a URL, which are already percent-decoded.
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
                Ok(bytes.to_vec())
            }

            fn visit_str<E>(self, text: &str) -> Result<Vec<u8>, E> {
                Ok(percent_decode_str(text).collect())
            }
        }

        let bytes = from.deserialize_any(Read)?;
        match bytes.len() {
            length if (MIN..=MAX).contains(&length) => Ok(Bytes(bytes)),
            length => {
                Err(de::Error::custom(format!("{OUT_OF_RANGE} {MIN} to {MAX} bytes, not {length}")))
            }
        }
    }
}

impl<const MIN: usize, const MAX: usize> JsonSchema for Bytes<MIN, MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Bytes".into()
    }

    /// JSON Schema counts characters, not bytes, so the byte limit goes into an extension keyword.
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        match generator.contract().is_serialize() {
            true => json_schema!({ "type": "string" }),
            false => json_schema!({ "type": "string", "minLength": MIN, "x-bytes-max": MAX }),
        }
    }
}

/// A whole number from `MIN` to `MAX`.
#[derive(Clone, Copy, Serialize, Debug)]
pub struct Within<const MIN: u32, const MAX: u32>(pub u32);
/// Any unsigned 32-bit integer.
pub type Count = Within<0, { u32::MAX }>;
/// A message priority, from 0 (delivered first) to 255.
pub type Priority = Within<0, 255>;

impl<'de, const MIN: u32, const MAX: u32> Deserialize<'de> for Within<MIN, MAX> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // Parse as a float, because JSON Schema counts 7.0 as an integer.
        let number = f64::deserialize(from).map_err(|why| {
            de::Error::custom(format!("expected an integer from {MIN} to {MAX}: {why}"))
        })?;

        let is_in_range = (f64::from(MIN)..=f64::from(MAX)).contains(&number);
        match number.fract() == 0.0 && is_in_range {
            true => Ok(Within(number as u32)),
            false => {
                Err(de::Error::custom(format!("{number} is not an integer from {MIN} to {MAX}")))
            }
        }
    }
}

impl<const MIN: u32, const MAX: u32> JsonSchema for Within<MIN, MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Within".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "integer", "minimum": MIN, "maximum": MAX })
    }
}

/// A fencing token, a version or an ID. It is encoded as a string, because JSON numbers are exact
/// only up to 2^53.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decimal(pub u64);
textual!(Decimal, { "pattern": "^[0-9]{1,20}$", "examples": ["42"] });

impl FromStr for Decimal {
    type Err = String;

    fn from_str(text: &str) -> Result<Decimal, String> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
        match is_plain && (1..=20).contains(&text.len()) {
            // Saturate: `u64::MAX` matches no ID or version, and as a limit it means unlimited.
            true => Ok(Decimal(text.parse().unwrap_or(u64::MAX))),
            false => Err(format!("{text:?} is not a decimal number of up to 20 digits")),
        }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A duration, in the syntax of the command-line tool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span(pub Duration);
textual!(Span, {
    "pattern": format!("^{}$", wire::text::DURATION_PATTERN),
    "maxLength": Span::CHARS_MAX,
    "examples": ["5s"],
});

impl Span {
    const CHARS_MAX: usize = 13;
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Span, String> {
        match text.chars().count() <= Span::CHARS_MAX {
            true => wire::text::duration(text).map(Span),
            false => Err(format!("a duration can have at most {} characters", Span::CHARS_MAX)),
        }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
        let micros = self.0.as_micros();
        match units.into_iter().find(|(_, ms)| micros > 0 && micros.is_multiple_of(ms * 1_000)) {
            Some((unit, ms)) => write!(f, "{}{unit}", micros / (ms * 1_000)),
            None => write!(f, "{}ms", micros as f64 / 1e3),
        }
    }
}

/// The `Prefer` header (RFC 7240). Only its `wait` preference is supported.
#[derive(Clone, Copy)]
pub struct Prefer(Option<Duration>);
textual!(read Prefer, { "examples": ["wait=1"] });

impl FromStr for Prefer {
    type Err = String;

    fn from_str(text: &str) -> Result<Prefer, String> {
        let seconds = |it: &str| it.trim().strip_prefix("wait=")?.trim_matches('"').parse().ok();
        Ok(Prefer(text.split([',', ';']).find_map(seconds).map(Duration::from_secs)))
    }
}

/// Returns a request's wait time, capped at `WAIT_MAX`. The `wait` parameter overrides the `Prefer`
/// header, and the default is zero.
pub fn wait(parameter: Option<Span>, prefer: Option<Prefer>) -> Duration {
    let asked = parameter.map(|span| span.0).or(prefer.and_then(|prefer| prefer.0));
    asked.unwrap_or_default().min(WAIT_MAX)
}

/// Returns the `Preference-Applied` header if the request's wait was capped at `WAIT_MAX`.
pub fn wait_applied(head: &Parts) -> Option<(HeaderName, HeaderValue)> {
    let mut query = head.uri.query().unwrap_or_default().split('&');
    let asked = match query.find_map(|pair| pair.strip_prefix("wait=")) {
        Some(text) => {
            let text = text.replace('+', " ");
            let text = percent_decode_str(&text).decode_utf8_lossy();
            text.parse::<Span>().ok()?.0
        }
        None => {
            let mut headers = head.headers.get_all("prefer").iter();
            headers.find_map(|header| header.to_str().ok()?.parse::<Prefer>().ok()?.0)?
        }
    };

    (asked > WAIT_MAX).then(|| {
        let applied = format!("wait={}", WAIT_MAX.as_secs()).try_into();
        (HeaderName::from_static("preference-applied"), applied.expect("it is plain ASCII"))
    })
}

/// The position at which a listing continues.
#[derive(Clone, Copy)]
pub struct Cursor(pub client::Cursor);
textual!(Cursor, { "pattern": "^[0-9]{1,9}\\.[0-9]{1,20}$" });

impl FromStr for Cursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Cursor, String> {
        let (shard, place) =
            text.split_once('.').ok_or("invalid cursor. Pass the previous page's next value")?;
        Ok(Cursor(client::Cursor { shard: small(shard)?, place: place.parse::<Decimal>()?.0 }))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.shard, self.0.place)
    }
}

/// Parses a decimal number of up to nine digits.
pub fn small(text: &str) -> Result<u32, String> {
    let number = u32::try_from(text.parse::<Decimal>()?.0).ok().filter(|_| text.len() <= 9);
    number.ok_or_else(|| format!("{text} has more than 9 digits"))
}

/// The encoding of bytes in a JSON string.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum Encoding {
    #[default]
    #[serde(rename = "utf-8")]
    Utf8,
    #[serde(rename = "base64")]
    Base64,
}

impl Encoding {
    /// Encodes bytes as a string: unchanged if they are UTF-8, otherwise in base64.
    pub fn write(bytes: &[u8]) -> (String, Encoding) {
        match str::from_utf8(bytes) {
            Ok(text) => (text.into(), Encoding::Utf8),
            Err(_) => (STANDARD.encode(bytes), Encoding::Base64),
        }
    }

    pub fn read(encoding: Option<Encoding>, text: String) -> Result<Vec<u8>, Problem> {
        match encoding.unwrap_or_default() {
            Encoding::Utf8 => Ok(text.into()),
            Encoding::Base64 => STANDARD.decode(text).map_err(|why| {
                Problem::invalid(format!("the value or payload is not valid base64: {why}"))
            }),
        }
    }
}

/// Converts a duration to whole milliseconds, saturating.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_come_back_from_json_as_they_were() {
        let all: Vec<u8> = (0..=255).chain("é%41".bytes()).collect();
        let json = serde_json::to_string(&Name::of(&all)).unwrap();
        assert_eq!(serde_json::from_str::<Name>(&json).unwrap().0, all);
        assert_eq!(Name::of("bill/{é} 5%".as_bytes()).to_string(), "bill/{é} 5%25");
    }

    #[test]
    fn only_a_wait_that_is_cut_gets_a_header() {
        let applied = |uri: &str, prefer: &str| {
            let request = hyper::Request::post(uri).header("prefer", prefer).body(()).unwrap();
            wait_applied(&request.into_parts().0).map(|(_, value)| value)
        };
        assert_eq!(applied("/pop?max=1&wait=1m30s", "").unwrap(), "wait=55");
        assert_eq!(applied("/pop", "wait=56").unwrap(), "wait=55");
        assert_eq!([applied("/pop?wait=55", "wait=99"), applied("/pop", "")], [None, None]);
    }

    #[test]
    fn a_duration_is_written_so_that_it_is_read_again() {
        for text in ["0ms", "0.25ms", "1500ms", "90s", "5m", "30d", "4294967295ms"] {
            assert_eq!(text.parse::<Span>().unwrap().to_string(), text);
        }
    }
}
