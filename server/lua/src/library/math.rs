//! `math.random` and `math.randomseed`. Lua's own use the C library's generator, which the whole process shares.

use mlua::Result;

use super::{Call, Library, fail};

/// The generator of POSIX's `lrand48`, so that a seed gives the same numbers as in Redis.
#[derive(Clone, Copy, Default)]
pub(super) struct Random(u64);

impl Random {
    /// Consecutive seeds give correlated first numbers, so the run's number is hashed.
    pub(super) fn for_run(run: u32) -> Random {
        let mixed = u64::from(run).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Random(mixed ^ (mixed >> 29))
    }

    fn seeded(seed: u32) -> Random {
        Random((u64::from(seed) << 16) | 0x330e)
    }

    /// A number in `[0, 1)`.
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
