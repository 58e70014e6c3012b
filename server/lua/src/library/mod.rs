//! The functions that scripts can call. This module has those that are written in Rust. The
//! prelude, `prelude.lua`, wraps Lua's built-in functions and makes the global environment
//! read-only.

mod bit;
mod json;
mod math;
mod msgpack;
mod pattern;
mod redis;
mod string;
mod structs;

use std::cell::Cell;
use std::fmt::Display;
use std::rc::Rc;

use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};
use resp::Protocol;

use crate::compile::{Compiler, DYNAMIC_CHUNK};
use crate::meter::Meter;
use crate::{Limits, failure};

/// The state that the library functions share during one run of a script.
pub struct Context {
    pub meter: Meter,
    /// The RESP version that the script chose with `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// The chunk and the line at which the script raised an uncaught error.
    pub error_position: Cell<Option<(&'static str, usize)>>,
    random: Cell<math::Random>,
    json: Cell<json::Settings>,
}

impl Context {
    pub fn new(limits: Limits) -> Context {
        Context {
            meter: Meter::new(limits),
            protocol: Cell::default(),
            error_position: Cell::default(),
            random: Cell::default(),
            json: Cell::default(),
        }
    }

    /// Resets the state left by the previous script run, and reseeds the random number generator.
    pub fn reset(&self, run: u32) {
        self.protocol.take();
        self.error_position.take();
        self.json.take();
        self.random.set(math::Random::for_run(run));
    }
}

/// Installs every library, and runs `prelude.lua`. Returns the Lua entry function through which
/// each script is run, and a compiler that binds scripts to the read-only global environment.
pub fn install(lua: &Lua, context: &Rc<Context>) -> Result<(Function, Compiler)> {
    let library = |name: &str| {
        let table =
            lua.globals().get::<Option<Table>>(name)?.map_or_else(|| lua.create_table(), Ok)?;
        lua.globals().set(name, &table)?;
        Result::Ok(Library { lua, context, table })
    };
    bit::install(&library("bit")?)?;
    json::install(&library("cjson")?)?;
    math::install(&library("math")?)?;
    msgpack::install(&library("cmsgpack")?)?;
    redis::install(&library("redis")?)?;
    string::install(&library("string")?)?;
    structs::install(&library("struct")?)?;

    let native = library("native")?;
    native.define("scan", string::scan)?;
    native.define("check", |call| call.meter.check())?;
    native
        .define("caught", |call| failure::to_value(call.lua, call.meter, call.value(0).clone()))?;
    native.define("locate", |call| {
        call.context.error_position.set(failure::position(call.lua));
        Ok(call.value(0).clone())
    })?;
    let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
    let (entry, globals, environment) = prelude.call(native.table)?;

    let compiler = Compiler { load: lua.globals().get("load")?, environment };
    let dynamic = compiler.clone();
    Library { lua, context, table: globals }.define("loadstring", move |call| {
        let source = call.string(0)?;
        Ok(match dynamic.compile(call.lua, call.meter, &source.as_bytes(), DYNAMIC_CHUNK)? {
            Ok(function) => MultiValue::from_iter([Value::Function(function)]),
            Err(message) => MultiValue::from_iter([Value::Nil, Value::String(message)]),
        })
    })?;
    Ok((entry, compiler))
}

/// A builder for a Lua table of library functions.
struct Library<'a> {
    lua: &'a Lua,
    context: &'a Rc<Context>,
    table: Table,
}

impl Library<'_> {
    fn define<R: IntoLuaMulti>(
        &self,
        name: &'static str,
        body: impl Fn(&Call) -> Result<R> + 'static,
    ) -> Result<()> {
        let context = Rc::clone(self.context);
        let function = self.lua.create_function(move |lua, args| {
            body(&Call { lua, context: &context, meter: &context.meter, name, args })
                .map_err(|error| failure::with_position(lua, error))
        })?;
        self.table.raw_set(name, function)
    }
}

/// One call of a library function. Arguments are counted from 0, and converted as Lua's own
/// libraries convert them.
struct Call<'a> {
    lua: &'a Lua,
    context: &'a Context,
    meter: &'a Meter,
    name: &'static str,
    args: MultiValue,
}

impl Call<'_> {
    fn value(&self, index: usize) -> &Value {
        self.args.get(index).unwrap_or(&Value::Nil)
    }

    fn string(&self, index: usize) -> Result<LuaString> {
        let string = self.lua.coerce_string(self.value(index).clone())?;
        string.ok_or_else(|| self.wrong_type(index, "string"))
    }

    fn number(&self, index: usize) -> Result<f64> {
        if let Value::String(text) = self.value(index) {
            self.meter.tick(text.as_bytes().len())?;
        }
        let number = self.lua.coerce_number(self.value(index).clone())?;
        number.ok_or_else(|| self.wrong_type(index, "number"))
    }

    fn integer(&self, index: usize) -> Result<i64> {
        self.number(index).map(|number| number as i64)
    }

    fn integer_or(&self, index: usize, default: i64) -> Result<i64> {
        if self.value(index).is_nil() { Ok(default) } else { self.integer(index) }
    }

    fn wrong_type(&self, index: usize, expected: &str) -> Error {
        let found = self.args.get(index).map_or("no value", type_name);
        self.bad_argument(index, format_args!("{expected} expected, got {found}"))
    }

    fn bad_argument(&self, index: usize, reason: impl Display) -> Error {
        Error::runtime(format!("bad argument #{} to '{}' ({reason})", index + 1, self.name))
    }
}

/// Returns the type name that Lua's `type` function reports for `value`.
fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

fn fail<T>(message: impl Display) -> Result<T> {
    Err(Error::runtime(message))
}
