//! Conversions between Lua values and the values of the Redis protocol.

use bytes::Bytes;
use mlua::table::TablePairs;
use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};
use resp::{Protocol, Reply, format_double};

use crate::meter::{Meter, VALUE_STEPS};

/// The nesting depth at which a reply is cut off with an error. The limit protects the stacks of
/// other threads, which encode and drop replies recursively.
const MAX_REPLY_DEPTH: usize = 128;

/// Converts a Lua number to `f64`. Integers are accepted too, because mlua represents whole numbers
/// as integers.
pub fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Formats a number as C's `%.{digits}g` does.
pub fn format_number(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    if number.fract() == 0.0 && number != 0.0 && number.abs() < 10f64.powi(digits as i32) {
        return (number as i64).to_string();
    }
    fn trim(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..digits as i32).contains(&exponent) {
        trim(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize)).to_owned()
    } else {
        format!("{}e{exponent:+03}", trim(mantissa))
    }
}

/// Copies an argument of `redis.call` out of the Lua heap. Returns `None` unless it is a string or
/// a number. The `Host` may keep the copy, so its size counts against the memory limit until the
/// run ends.
pub fn argument(meter: &Meter, value: &Value) -> Result<Option<Bytes>> {
    meter.charge(size_of::<Bytes>())?;
    match value {
        Value::String(text) => copy(meter, text).map(Some),
        // Adding 0 turns -0 into 0, which commands accept as an integer.
        _ => Ok(number(value).map(|number| format_double(number + 0.0).into())),
    }
}

fn copy(meter: &Meter, text: &LuaString) -> Result<Bytes> {
    let bytes = text.as_bytes();
    meter.charge(bytes.len())?;
    Ok(Bytes::copy_from_slice(&bytes))
}

/// Checks the time limit, and returns an iterator over a table. Calling `Meter::tick` for each
/// entry would not enforce the limit: a large table that was emptied is slow to scan, but yields no
/// entries to count. So the clock is also read here, once per table.
pub fn entries<'t>(meter: &Meter, table: &'t Table) -> Result<TablePairs<'t, Value, Value>> {
    meter.check()?;
    Ok(table.pairs())
}

/// The Lua table keys that select a reply type, as in `{err = ...}` or `{map = ...}`. A table
/// without such a key becomes an array. The strings are created once, because every conversion
/// needs them.
pub struct Tags {
    err: LuaString,
    ok: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim_string: LuaString,
    map: LuaString,
    set: LuaString,
}

impl Tags {
    pub fn new(lua: &Lua) -> Result<Tags> {
        Ok(Tags {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        })
    }
}

/// Converts replies by the rules of one protocol version. It calls no metamethod.
pub struct Converter<'a> {
    pub lua: &'a Lua,
    pub meter: &'a Meter,
    pub tags: &'a Tags,
    /// The RESP version that the script chose with `redis.setresp`.
    pub protocol: Protocol,
}

impl Converter<'_> {
    /// Converts a command's reply to a Lua value.
    pub fn to_lua(&self, reply: &Reply) -> Result<Value> {
        use Protocol::{Resp2, Resp3};
        self.meter.tick(VALUE_STEPS)?;
        let (lua, tags) = (self.lua, self.tags);
        match (reply, self.protocol) {
            (Reply::Status(text), _) => self.tagged(&tags.ok, lua.create_string(text)?),
            (Reply::Error(text), _) => self.tagged(&tags.err, lua.create_string(text)?),
            (Reply::Encoded(_), _) => unreachable!("only a whole script has an encoded reply"),
            (Reply::Integer(integer), _) => Ok(Value::Number(*integer as f64)),
            (Reply::Bulk(text), _) | (Reply::BigNumber(text) | Reply::Verbatim(_, text), Resp2) => {
                lua.create_string(text).map(Value::String)
            }
            (Reply::Null | Reply::NullArray, Resp2) => Ok(Value::Boolean(false)),
            (Reply::Null | Reply::NullArray, Resp3) => Ok(Value::Nil),
            (Reply::Array(items), _) | (Reply::Set(items), Resp2) => self.array(items.iter()),
            (Reply::Pairs(pairs), Resp3) | (Reply::Streams(pairs), Resp2) => {
                let nested = pairs.iter().map(|(k, v)| self.array([k, v].into_iter()));
                self.lua.create_sequence_from(nested.collect::<Result<Vec<_>>>()?).map(Value::Table)
            }
            (Reply::Map(pairs) | Reply::Pairs(pairs), Resp2) => {
                self.array(pairs.iter().flat_map(|(k, v)| [k, v]))
            }
            (Reply::Map(pairs) | Reply::Streams(pairs), Resp3) => {
                self.keyed(&tags.map, pairs.iter().map(|(k, v)| (k, v)))
            }
            (Reply::Set(items), Resp3) => {
                self.keyed(&tags.set, items.iter().map(|item| (item, &Reply::Boolean(true))))
            }
            (Reply::Double(number), Resp2) => format_double(*number).into_lua(lua),
            (Reply::Double(number), Resp3) => self.tagged(&tags.double, *number),
            (Reply::Boolean(truth), Resp2) => Ok(Value::Integer((*truth).into())),
            (Reply::Boolean(truth), Resp3) => Ok(Value::Boolean(*truth)),
            (Reply::BigNumber(digits), Resp3) => {
                self.tagged(&tags.big_number, lua.create_string(digits)?)
            }
            (Reply::Verbatim(format, text), Resp3) => {
                let fields =
                    [("format", lua.create_string(format)?), ("string", lua.create_string(text)?)];
                self.tagged(&tags.verbatim_string, lua.create_table_from(fields)?)
            }
        }
    }

    fn tagged(&self, tag: &LuaString, value: impl IntoLua) -> Result<Value> {
        self.lua.create_table_from([(tag, value)]).map(Value::Table)
    }

    fn array<'r>(&self, items: impl Iterator<Item = &'r Reply>) -> Result<Value> {
        let table = self.lua.create_table_with_capacity(items.size_hint().0, 0)?;
        for (index, item) in items.enumerate() {
            table.raw_set(index + 1, self.to_lua(item)?)?;
        }
        Ok(Value::Table(table))
    }

    fn keyed<'r>(
        &self,
        tag: &LuaString,
        pairs: impl Iterator<Item = (&'r Reply, &'r Reply)>,
    ) -> Result<Value> {
        let table = self.lua.create_table()?;
        for (key, value) in pairs {
            table.raw_set(self.to_lua(key)?, self.to_lua(value)?)?;
        }
        self.tagged(tag, table)
    }

    /// Converts a script's result to a reply. `depth` is the nesting depth, initially 0. A table
    /// that is referenced several times is copied for each reference, and each copy counts against
    /// the memory limit.
    pub fn to_reply(&self, value: &Value, depth: usize) -> Result<Reply> {
        self.meter.charge(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(copy(self.meter, text)?),
            Value::Integer(integer) => Reply::Integer(*integer),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Boolean(truth) if self.protocol == Protocol::Resp3 => Reply::Boolean(*truth),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth >= MAX_REPLY_DEPTH => {
                Reply::error("ERR reached lua stack limit")
            }
            Value::Table(table) => match self.scalar(table)? {
                Some(reply) => reply,
                None => self.collection(table, depth + 1)?,
            },
            _ => Reply::Null,
        })
    }

    fn scalar(&self, table: &Table) -> Result<Option<Reply>> {
        let text = |tag: &LuaString| match table.raw_get(tag)? {
            Value::String(text) => copy(self.meter, &text).map(Some),
            _ => Ok(None),
        };
        if let Some(text) = text(&self.tags.err)? {
            return Ok(Some(Reply::Error(text)));
        }
        if let Some(text) = text(&self.tags.ok)? {
            return Ok(Some(Reply::Status(text)));
        }
        if let Some(number) = number(&table.raw_get(&self.tags.double)?) {
            return Ok(Some(Reply::Double(number)));
        }
        if let Some(digits) = text(&self.tags.big_number)? {
            return Ok(Some(Reply::BigNumber(digits)));
        }
        if let Value::Table(fields) = table.raw_get(&self.tags.verbatim_string)?
            && let Value::String(format) = fields.raw_get("format")?
            && let Value::String(text) = fields.raw_get("string")?
        {
            let format = format.as_bytes();
            let padded = std::array::from_fn(|index| format.get(index).copied().unwrap_or(b' '));
            return Ok(Some(Reply::Verbatim(padded, copy(self.meter, &text)?)));
        }
        Ok(None)
    }

    fn collection(&self, table: &Table, depth: usize) -> Result<Reply> {
        let convert = |value: &Value| self.to_reply(value, depth);
        if let Value::Table(map) = table.raw_get(&self.tags.map)? {
            let pairs = entries(self.meter, &map)?
                .map(|e| e.and_then(|(k, v)| Ok((convert(&k)?, convert(&v)?))));
            return pairs.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get(&self.tags.set)? {
            let items = entries(self.meter, &set)?.map(|entry| convert(&entry?.0));
            return items.collect::<Result<_>>().map(Reply::Set);
        }
        table.sequence_values().map(|item| convert(&item?)).collect::<Result<_>>().map(Reply::Array)
    }
}
