//! The `struct` library, which packs values as C structures.

use mlua::{Error, LuaString, MultiValue, Result, Value};

use super::{Call, Library, fail};
use crate::convert::number;
use crate::meter::{Buffer, Meter, VALUE_STEPS};

const MAX_INTEGER_BYTES: usize = 32;

/// The maximum number of unpacked values. It equals Lua's limit on the stack slots of a C function.
const MAX_RESULTS: usize = 8000;

pub(super) fn install(library: &Library) -> Result<()> {
    library.define("pack", pack)?;
    library.define("unpack", unpack)?;
    library.define("size", size)
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A fixed-length string. With size 0, packing writes the whole string, and unpacking takes the
    /// length from the previously unpacked value.
    Chars,
    /// A NUL-terminated string.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// The number of alignment bytes before the field.
    padding: usize,
}

/// A format string that is being read.
struct Format<'a> {
    meter: &'a Meter,
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(meter: &'a Meter, rest: &'a [u8]) -> Format<'a> {
        Format { meter, rest, big_endian: false, alignment: 1 }
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(count) => Ok(count as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => fail("integral size overflow"),
        }
    }

    /// Parses the next field of the format. `offset` is the current position in the packed data,
    /// which determines the padding.
    fn field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.meter.tick(VALUE_STEPS)?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.count(4)? {
                    size @ ..=MAX_INTEGER_BYTES => (integer, size),
                    size => {
                        return fail(format!(
                            "integral size {size} is larger than limit of {MAX_INTEGER_BYTES}"
                        ));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Chars, self.count(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.control(option)?;
                    continue;
                }
            };
            let alignment = if kind == Kind::Chars { 1 } else { size.clamp(1, self.alignment) };
            return Ok(Some(Field {
                kind,
                size,
                padding: offset.wrapping_neg() & (alignment - 1),
            }));
        }
        Ok(None)
    }

    fn control(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.big_endian = option == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                alignment => return fail(format!("alignment {alignment} is not a power of 2")),
            },
            _ => return fail(format!("invalid format option '{}'", option.escape_ascii())),
        }
        Ok(())
    }

    fn write(&self, field: &Field, number: f64, out: &mut Buffer) -> Result<()> {
        let bits = match (field.kind, field.size) {
            (Kind::Float, 4) => (number as f32).to_bits().into(),
            (Kind::Float, _) => number.to_bits(),
            _ if number < 0.0 => number as i64 as u64,
            _ => number as u64,
        };
        let mut bytes = [0; MAX_INTEGER_BYTES];
        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        let bytes = &mut bytes[..field.size];
        if self.big_endian {
            bytes.reverse();
        }
        out.push(bytes)
    }

    fn read(&self, kind: Kind, bytes: &[u8]) -> f64 {
        let append = |bits: u64, byte: &u8| (bits << 8) | u64::from(*byte);
        let bits = if self.big_endian {
            bytes.iter().fold(0, append)
        } else {
            bytes.iter().rfold(0, append)
        };
        match (kind, bytes.len()) {
            (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            (Kind::Signed, size) => {
                let unused = 64 - 8 * size.clamp(1, 8);
                ((bits << unused) as i64 >> unused) as f64
            }
            _ => bits as f64,
        }
    }
}

fn pack(call: &Call) -> Result<LuaString> {
    let text = call.string(0)?.as_bytes();
    let (mut format, mut out) = (Format::new(call.meter, &text), Buffer::new(call.meter));
    let mut index = 0;
    while let Some(field) = format.field(out.len())? {
        out.repeat(&[0], field.padding)?;
        index += usize::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => out.push(&[0])?,
            Kind::Chars | Kind::Terminated => {
                let text = call.string(index)?.as_bytes();
                let size = if field.size == 0 { text.len() } else { field.size };
                out.push(
                    text.get(..size).ok_or_else(|| call.bad_argument(index, "string too short"))?,
                )?;
                out.repeat(&[0], usize::from(field.kind == Kind::Terminated))?;
            }
            _ => format.write(&field, call.number(index)?, &mut out)?,
        }
    }
    out.finish(call.lua)
}

fn unpack(call: &Call) -> Result<MultiValue> {
    let (text, data) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let mut offset = match call.integer_or(2, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return Err(call.bad_argument(2, "offset must be 1 or greater")),
    };
    let too_short = || call.bad_argument(1, "data string too short");
    let (mut format, mut values) = (Format::new(call.meter, &text), MultiValue::new());
    while let Some(Field { kind, mut size, padding }) = format.field(offset)? {
        offset += padding;
        let rest = data.get(offset..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            size = memchr::memchr(0, rest)
                .ok_or_else(|| Error::runtime("unfinished string in data"))?;
            offset += 1;
        } else if kind == Kind::Chars && size == 0 {
            let previous = values.pop_back().as_ref().and_then(number);
            size = previous.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?
                as usize;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += size;
        match kind {
            Kind::Padding => {}
            _ if values.len() == MAX_RESULTS => return fail("too many results"),
            Kind::Chars | Kind::Terminated => {
                values.push_back(Value::String(call.lua.create_string(bytes)?))
            }
            _ => values.push_back(Value::Number(format.read(kind, bytes))),
        }
    }
    values.push_back(Value::Number(offset as f64 + 1.0));
    Ok(values)
}

fn size(call: &Call) -> Result<usize> {
    let text = call.string(0)?.as_bytes();
    let (mut format, mut total) = (Format::new(call.meter, &text), 0);
    while let Some(Field { kind, size, padding }) = format.field(total)? {
        if size == 0 && matches!(kind, Kind::Chars | Kind::Terminated) {
            return Err(call.bad_argument(0, "options 'c0' - 's' have undefined sizes"));
        }
        total += padding + size;
    }
    Ok(total)
}
