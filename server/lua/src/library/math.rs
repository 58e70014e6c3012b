//! Replacements for `math.random` and `math.randomseed`. Lua's own versions use the C library's
//! generator, whose state would be shared by all scripts in the process.

use mlua::Result;

use super::{Call, Library, fail};

/// The random number generator of POSIX `lrand48`. Redis uses it too, so the same seed gives the
/// same numbers.
#[derive(Clone, Copy, Default)]
pub(super) struct Random(u64);

impl Random {
    /// Creates the generator for one execution of a script. `run` counts the executions. It is
    /// hashed to get the seed, because consecutive seeds give correlated first outputs.
    pub(super) fn for_run(run: u32) -> Random {
        let mixed = u64::from(run).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Random(mixed ^ (mixed >> 29))
    }

    fn seeded(seed: u32) -> Random {
        Random((u64::from(seed) << 16) | 0x330e)
    }

    /// Returns the next random number in `[0, 1)`.
    fn next(&mut self) -> f64 {
        const MAX: u64 = i32::MAX as u64;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
        ((self.0 >> 17) % MAX) as f64 / MAX as f64
    }
}

pub(super) fn install(library: &Library) -> Result<()> {
    library.define("random", random)?;
    library.define("randomseed", |call| {
        call.context.random.set(Random::seeded(call.integer(0)? as u32));
        Ok(())
    })
}

fn random(call: &Call) -> Result<f64> {
    let mut generator = call.context.random.get();
    let fraction = generator.next();
    call.context.random.set(generator);
    let (low, high) = match call.args.len() {
        0 => return Ok(fraction),
        1 => (1.0, call.number(0)?.trunc()),
        2 => (call.number(0)?.trunc(), call.number(1)?.trunc()),
        _ => return fail("wrong number of arguments"),
    };
    if low > high {
        return Err(call.bad_argument(call.args.len() - 1, "interval is empty"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}
