//! Compilation of untrusted source text.

use mlua::{Function, Lua, LuaString, Result, Table, Value};

use crate::failure;
use crate::meter::Meter;

/// The name by which Lua's error messages refer to a script (its chunk name).
pub const SCRIPT_CHUNK: &str = "@user_script";

/// The name by which Lua's error messages refer to code that a script passes to `load` or
/// `loadstring`.
pub const DYNAMIC_CHUNK: &str = "=loadstring";

/// Bytes of source parsed between time-limit checks. The checks are needed because parsing a chain
/// of `or` or `elseif` takes quadratic time.
const PIECE_BYTES: usize = 512;

/// The byte that marks a chunk as precompiled Lua bytecode. Bytecode is unsafe to run, because Lua
/// does not verify it well enough.
const BYTECODE_MARK: u8 = 0x1b;

/// Compiles scripts with Lua's built-in `load` function. The compiled functions run in
/// `environment`.
#[derive(Clone)]
pub struct Compiler {
    pub load: Function,
    pub environment: Table,
}

impl Compiler {
    /// Compiles Lua source text. Returns the compiled function, or the syntax error.
    pub fn compile(
        &self,
        lua: &Lua,
        meter: &Meter,
        source: &[u8],
        chunk: &str,
    ) -> Result<std::result::Result<Function, LuaString>> {
        if source.first() == Some(&BYTECODE_MARK) {
            return Ok(Err(
                lua.create_string(format!("{}:1: bytecode is not allowed", &chunk[1..]))?
            ));
        }
        let mut pieces = source.chunks(PIECE_BYTES);
        let (function, error): (Option<Function>, Value) = lua.scope(|scope| {
            let reader = scope.create_function_mut(|lua, ()| {
                meter.check()?;
                pieces.next().map(|piece| lua.create_string(piece)).transpose()
            })?;
            // `chunk` is the script's name for error messages. Lua's parser does not protect that
            // string from garbage collection (CVE-2025-49844). Passing it as an argument to `load`
            // keeps it on the Lua stack, and therefore alive.
            self.load.call((reader, chunk))
        })?;
        if let Some(function) = function {
            function.set_environment(self.environment.clone())?;
            return Ok(Ok(function));
        }
        let message = failure::to_value(lua, meter, error)?;
        meter.check()?;
        lua.unpack(message).map(Err)
    }
}
