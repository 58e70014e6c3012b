//! Deserializes a request's path, query and headers into one struct.
//!
//! A field comes from the path if the route has a placeholder for it, from a header if its name has
//! an upper-case character, and otherwise from the query.

use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::de::value::Error;
use serde::de::{DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, Visitor};
use serde::forward_to_deserialize_any;
use std::str::FromStr;

/// The part of a request that carries a parameter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Path,
    Header,
    Query,
}

impl Place {
    pub fn of(field: &str, path: &str) -> Place {
        match () {
            () if path.split('/').any(|part| placeholder(part) == Some(field)) => Place::Path,
            () if field.starts_with(char::is_uppercase) => Place::Header,
            () => Place::Query,
        }
    }
}

/// Returns the field name if a path segment is a `{field}` placeholder.
pub fn placeholder(part: &str) -> Option<&str> {
    part.strip_circumfix('{', '}')
}

/// The path suffixes that select an operation on a cache key. Adding one would break existing URLs,
/// because a key may contain `/`. For example, with a new suffix `/copy`, the URL of the key
/// `a/copy` would become an operation on the key `a`.
const KEY_OPERATIONS: [&str; 3] = ["/increment", "/append", "/touch"];

/// The parts of a route's path before and after `{key}`, the only placeholder that can span several
/// segments.
#[derive(Clone, Copy)]
pub struct AroundKey {
    before: &'static str,
    after: &'static str,
}

impl AroundKey {
    pub fn of(path: &'static str) -> Option<AroundKey> {
        path.split_once("{key}").map(|(before, after)| AroundKey { before, after })
    }

    /// Extracts the cache key from a request's path, still percent-encoded. Returns `None` if the
    /// path belongs to another route:
    ///
    /// - The text before or after the key differs from this route's.
    /// - The key would start with `-/`, which is reserved for routes such as `/v1/cache/-/watch`.
    /// - This route ends with the key, but the path ends in one of `KEY_OPERATIONS`.
    pub fn key(self, path: &str) -> Option<&str> {
        let key = path.strip_circumfix(self.before, self.after)?;
        let is_operation =
            self.after.is_empty() && KEY_OPERATIONS.iter().any(|it| key.ends_with(it));
        (!is_operation && !key.starts_with("-/")).then_some(key)
    }
}

/// The source of a request's parameters: the request's head, and the path template of its route.
pub struct Params<'a> {
    pub head: &'a Parts,
    pub path: &'static str,
    pub around_key: Option<AroundKey>,
}

/// A parameter's name and its bytes.
struct Param {
    name: &'static str,
    value: Vec<u8>,
}

/// The parameters that remain to be deserialized.
struct Found(Vec<Param>);

impl Params<'_> {
    /// Collects the values that the request has for the struct's `fields`.
    fn gather(&self, fields: &'static [&'static str]) -> Result<Vec<Param>, Error> {
        let mut found = Vec::new();
        self.gather_path(&mut found)?;
        self.gather_headers(fields, &mut found);
        self.gather_query(fields, &mut found)?;
        Ok(found)
    }

    fn gather_path(&self, found: &mut Vec<Param>) -> Result<(), Error> {
        // A cache key can span several segments. A route with `{key}` has no other placeholder.
        let request_path = self.head.uri.path();
        let cache_key = self.around_key.and_then(|around| around.key(request_path));

        for (pattern, segment) in self.path.split('/').zip(request_path.split('/')) {
            if let Some(field) = placeholder(pattern) {
                found.push(Param { name: field, value: decoded(cache_key.unwrap_or(segment))? });
            }
        }
        Ok(())
    }

    /// Collects the header parameters. The values of a repeated header are joined with commas.
    fn gather_headers(&self, fields: &'static [&'static str], found: &mut Vec<Param>) {
        let headers = &self.head.headers;
        for field in fields {
            // Test for presence in the request first. That test is cheaper than `Place::of`, and it
            // eliminates most fields.
            let is_sent = headers.keys().any(|name| name.as_str().eq_ignore_ascii_case(field));
            if is_sent && Place::of(field, self.path) == Place::Header {
                let values: Vec<_> =
                    headers.get_all(*field).iter().map(|it| it.as_bytes()).collect();
                found.push(Param { name: field, value: values.join(&b","[..]) });
            }
        }
    }

    /// Collects the query parameters. Fails if the query has one that is not among `fields`.
    fn gather_query(
        &self,
        fields: &'static [&'static str],
        found: &mut Vec<Param>,
    ) -> Result<(), Error> {
        let is_in_query = |field: &str| Place::of(field, self.path) == Place::Query;
        let query = self.head.uri.query().unwrap_or_default();

        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let field = fields.iter().find(|field| **field == name && is_in_query(field));
            let Some(field) = field else {
                let known = fields.iter().copied().filter(|field| is_in_query(field));
                let known = known.collect::<Vec<_>>().join(", ");
                return Err(Error::custom(format!(
                    "unknown query parameter {name:?}. This operation accepts [{known}]"
                )));
            };
            found.push(Param { name: field, value: decoded(&value.replace('+', " "))? });
        }
        Ok(())
    }
}

fn decoded(text: &str) -> Result<Vec<u8>, Error> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    match text.split('%').skip(1).all(is_escape) {
        true => Ok(percent_decode_str(text).collect()),
        false => Err(Error::custom(format!(
            "{text:?} has a % without 2 hex digits. Write a literal % as %25"
        ))),
    }
}

impl<'de> Deserializer<'de> for Params<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(Found(self.gather(fields)?))
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        unreachable!("parameters are a struct")
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de> MapAccess<'de> for Found {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        key: K,
    ) -> Result<Option<K::Value>, Error> {
        self.0.last().map(|param| key.deserialize(param.name.into_deserializer())).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, value: V) -> Result<V::Value, Error> {
        let param = self.0.pop().expect("a value is asked for after its key");
        let name = param.name;
        value.deserialize(param).map_err(|why| Error::custom(format!("{name}: {why}")))
    }
}

impl Param {
    fn text(&self) -> Result<&str, Error> {
        str::from_utf8(&self.value).map_err(|_| Error::custom("the value is not valid UTF-8"))
    }

    fn parsed<T: FromStr>(&self, what: &str) -> Result<T, Error> {
        let text = self.text()?;
        let value = text.parse().ok().filter(|_| !text.starts_with('+'));
        value.ok_or_else(|| Error::custom(format!("{text:?} is not {what}")))
    }
}

impl<'de> Deserializer<'de> for Param {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(&self.value)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Decode lossily: a header may contain any bytes, and an unrecognized value is not an
        // error.
        visitor.visit_str(&String::from_utf8_lossy(&self.value))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.parsed("true or false")?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u32(self.parsed("a non-negative integer below 2^32")?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.text()?.into_deserializer())
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 char str bytes byte_buf unit unit_struct newtype_struct
        seq tuple tuple_struct map struct identifier ignored_any
    }
}
