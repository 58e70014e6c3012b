//! The `cmsgpack` library. As in Redis, it implements MessagePack without the binary and extension
//! types.

use mlua::{Error, LuaString, MultiValue, Result, Table, Value};

use super::{Call, Library, fail};
use crate::convert::entries;
use crate::meter::{Buffer, Meter, VALUE_STEPS};

/// The nesting depth from which tables are packed as nil, so that packing a circular reference
/// terminates.
const MAX_PACK_DEPTH: usize = 16;

const MAX_UNPACK_DEPTH: usize = 1000;

/// The maximum number of unpacked values. It equals Lua's limit on the stack slots of a C function.
const MAX_RESULTS: usize = 8000;

pub(super) fn install(library: &Library) -> Result<()> {
    library.define("pack", pack)?;
    library.define("unpack", |call| Ok(unpack(call, i64::MAX, 0)?.1))?;
    library.define("unpack_one", |call| unpack(call, 1, call.integer_or(1, 0)?))?;
    library.define("unpack_limit", |call| unpack(call, call.integer(1)?, call.integer_or(2, 0)?))
}

fn pack(call: &Call) -> Result<LuaString> {
    if call.args.is_empty() {
        return fail("bad argument #0 to 'pack' (MessagePack pack needs input.)");
    }
    let mut packer = Packer { meter: call.meter, out: Buffer::new(call.meter) };
    call.args.iter().try_for_each(|value| packer.value(value, 0))?;
    packer.out.finish(call.lua)
}

struct Packer<'a> {
    meter: &'a Meter,
    out: Buffer<'a>,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.meter.tick(VALUE_STEPS)?;
        match *value {
            Value::Boolean(truth) => self.out.push(&[0xc2 + u8::from(truth)]),
            Value::Integer(integer) => self.integer(integer),
            Value::Number(number) if f64::from(number as f32) == number => {
                self.marked(0xca, (number as f32).to_bits().into(), 4)
            }
            Value::Number(number) => self.marked(0xcb, number.to_bits(), 8),
            Value::String(ref text) => {
                let text = text.as_bytes();
                match text.len() {
                    length @ 32..256 => self.marked(0xd9, length as u64, 1)?,
                    length => self.header(length, 0xa0, 32, 0xda)?,
                }
                self.out.push(&text)
            }
            Value::Table(ref table) if depth < MAX_PACK_DEPTH => self.table(table, depth + 1),
            _ => self.out.push(&[0xc0]),
        }
    }

    /// Appends a MessagePack type marker, followed by the low `width` bytes of `bits`.
    fn marked(&mut self, marker: u8, bits: u64, width: usize) -> Result<()> {
        self.out.push(&[marker])?;
        self.out.push(&bits.to_be_bytes()[8 - width..])
    }

    /// Appends the type marker and length of a string, array or map, in the shortest of three
    /// forms:
    ///
    /// - A length below `short_limit` is the single byte `short + length`.
    /// - A length below 65,536 is the marker `long`, followed by 2 bytes.
    /// - A larger length is the marker `long + 1`, followed by 4 bytes.
    fn header(&mut self, length: usize, short: u8, short_limit: usize, long: u8) -> Result<()> {
        match length {
            _ if length < short_limit => self.out.push(&[short + length as u8]),
            ..0x1_0000 => self.marked(long, length as u64, 2),
            _ => self.marked(long + 1, length as u64, 4),
        }
    }

    fn integer(&mut self, integer: i64) -> Result<()> {
        let (marker, bits) = match integer {
            -32..128 => return self.out.push(&[integer as u8]),
            128.. => (0xcc, 64 - integer.leading_zeros()),
            _ => (0xd0, 65 - integer.leading_ones()),
        };
        let width = bits.div_ceil(8).next_power_of_two();
        self.marked(marker + width.ilog2() as u8, integer as u64, width as usize)
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (mut count, mut highest) = (0, 0);
        for entry in entries(self.meter, table)? {
            self.meter.tick(VALUE_STEPS)?;
            let index =
                if let (Value::Integer(index @ 1..), _) = entry? { index } else { i64::MAX };
            (count, highest) = (count + 1, highest.max(index as usize));
        }
        if highest == count {
            self.header(count, 0x90, 16, 0xdc)?;
            return (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        self.header(count, 0x80, 16, 0xde)?;
        entries(self.meter, table)?.try_for_each(|entry| {
            let (key, value) = entry?;
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }
}

/// Unpacks up to `limit` values from the call's first argument, starting at byte `offset`. Returns
/// the offset of the next value (-1 if no input remains) and the unpacked values.
fn unpack(call: &Call, limit: i64, offset: i64) -> Result<(i64, MultiValue)> {
    let input = call.string(0)?.as_bytes();
    if offset < 0 || limit < 0 {
        return fail(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        ));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return fail(format!("Start offset {offset} greater than input length {}.", input.len()));
    };
    let mut unpacker = Unpacker { call, rest };
    let mut values = MultiValue::new();
    while !unpacker.rest.is_empty() && values.len() < limit as usize {
        if values.len() == MAX_RESULTS {
            return fail("too many return values at once; use unpack_one or unpack_limit instead.");
        }
        values.push_back(unpacker.value(0)?);
    }
    let left = unpacker.rest.len();
    Ok((if left == 0 { -1 } else { (input.len() - left) as i64 }, values))
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        self.call.meter.tick(length as usize)?;
        self.rest
            .split_off(..length as usize)
            .ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    fn unsigned(&mut self, width: u64) -> Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |bits, byte| (bits << 8) | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.call.meter.tick(VALUE_STEPS)?;
        if depth > MAX_UNPACK_DEPTH {
            return fail("Too many nested data structures in input.");
        }
        let marker = self.unsigned(1)?;
        let length = match marker {
            0x80..=0x9f => marker & 15,
            0xa0..=0xbf => marker & 31,
            0xd9..=0xdb => self.unsigned(1 << (marker - 0xd9))?,
            0xdc..=0xdf => self.unsigned(2 << (marker & 1))?,
            _ => return self.scalar(marker as u8),
        };
        if let 0xa0..=0xbf | 0xd9..=0xdb = marker {
            return self.call.lua.create_string(self.take(length)?).map(Value::String);
        }
        let is_map = matches!(marker, 0x80..=0x8f | 0xde | 0xdf);
        let table = self.call.lua.create_table()?;
        for index in 1..=length {
            let key = if is_map { self.value(depth + 1)? } else { Value::Integer(index as i64) };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn scalar(&mut self, marker: u8) -> Result<Value> {
        Ok(match marker {
            ..0x80 | 0xe0.. => Value::Integer((marker as i8).into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (marker - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let width = 1 << (marker - 0xd0);
                let unused = 64 - 8 * width;
                Value::Integer((self.unsigned(width)? << unused) as i64 >> unused)
            }
            _ => return fail("Bad data format in input."),
        })
    }
}
