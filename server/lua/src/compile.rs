//! Compilation of untrusted source text.

use mlua::{Function, Lua, LuaString, Result, Table, Value};

use crate::failure;
use crate::meter::Meter;

/// The chunk name of a script.
pub const SCRIPT_CHUNK: &str = "@user_script";

/// The chunk name of code that a script passes to `load` or `loadstring`.
pub const DYNAMIC_CHUNK: &str = "=loadstring";

/// The source that the parser reads between two checks of the time. Parsing a chain of `or` or `elseif` takes quadratic time.
const PIECE_BYTES: usize = 512;

/// The first byte of Lua bytecode, which Lua does not verify well enough to run safely.
const BYTECODE_MARK: u8 = 0x1b;

/// Lua's own `load`, and the environment of the functions that it compiles.
#[derive(Clone)]
pub struct Compiler {
    pub load: Function,
    pub environment: Table,
}

impl Compiler {
    /// Returns the compiled function, or the syntax error.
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
            // The parser does not protect the chunk name from the collector (CVE-2025-49844). Here the name is an argument, so it
            // stays on the stack.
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
