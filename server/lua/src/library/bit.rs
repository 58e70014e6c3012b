//! The `bit` library: LuaBitOp's operations on 32-bit integers.

use mlua::Result;

use super::{Call, Library};

pub(super) fn install(library: &Library) -> Result<()> {
    let fold = |name, operation: fn(i32, i32) -> i32| {
        library.define(name, move |call| {
            (1..call.args.len())
                .try_fold(bits(call, 0)?, |all, i| Ok(operation(all, bits(call, i)?)))
        })
    };
    let shift = |name, operation: fn(i32, u32) -> i32| {
        library.define(name, move |call| Ok(operation(bits(call, 0)?, bits(call, 1)? as u32 & 31)))
    };
    fold("band", |a, b| a & b)?;
    fold("bor", |a, b| a | b)?;
    fold("bxor", |a, b| a ^ b)?;
    shift("lshift", |value, count| value << count)?;
    shift("rshift", |value, count| (value as u32 >> count) as i32)?;
    shift("arshift", |value, count| value >> count)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    library.define("tobit", |call| bits(call, 0))?;
    library.define("bnot", |call| Ok(!bits(call, 0)?))?;
    library.define("bswap", |call| Ok(bits(call, 0)?.swap_bytes()))?;
    library.define("tohex", tohex)
}

/// Returns the argument at `index`, rounded and reduced modulo 2^32.
fn bits(call: &Call, index: usize) -> Result<i32> {
    Ok(call.number(index)?.round_ties_even() as i64 as i32)
}

fn tohex(call: &Call) -> Result<String> {
    let (value, digits) = (bits(call, 0)?, call.integer_or(1, 8)?);
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    Ok(text[8 - digits.unsigned_abs().min(8) as usize..].to_owned())
}
