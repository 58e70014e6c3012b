//! The Lua state, its cache of compiled scripts, and the steps of a run.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use mlua::{Function, HookTriggers, IntoLua, Lua, LuaOptions, MultiValue, RegistryKey};
use mlua::{StdLib, Value, VmState};
use resp::{Protocol, Reply};

use crate::compile::{Compiler, SCRIPT_CHUNK};
use crate::convert::{self, Converter, Tags};
use crate::library::{self, Context};
use crate::meter::{Exceeded, Meter};
use crate::{Host, Limits, Outcome, Script, failure};

/// The number of Lua instructions between time-limit checks. It is low because one instruction can
/// copy or compare a long string.
const INSTRUCTIONS_PER_CHECK: u32 = 16;

/// The capacity of the compiled-script cache, in bytes of source. A full cache is emptied.
const CACHE_BYTES: usize = 2 << 20;

/// The overhead charged for each cache entry, in bytes, in addition to the size of its source.
const CACHE_ENTRY_BYTES: usize = 512;

/// The slack, in bytes, that keeps a small Lua heap from being collected after every script. A full
/// garbage collection runs between scripts once the heap exceeds
/// `2 * retained_bytes + GARBAGE_BYTES`, where `retained_bytes` is the heap's size after the
/// previous collection.
const GARBAGE_BYTES: usize = 1 << 20;

/// A Lua interpreter that runs one script at a time. A run leaves nothing behind that a later run
/// can read.
pub struct Sandbox {
    limits: Limits,
    /// The Lua state. It is discarded when a script exceeds a limit, and recreated for the next
    /// script.
    interpreter: Option<Interpreter>,
    seed: u32,
    exceeded: Option<Exceeded>,
    on_deadline: fn(Instant),
}

impl Sandbox {
    /// Creates an interpreter with its libraries.
    pub fn new(limits: Limits) -> Result<Sandbox, Reply> {
        Ok(Sandbox {
            limits,
            interpreter: Some(Interpreter::new(limits)?),
            seed: 0,
            exceeded: None,
            on_deadline: drop,
        })
    }

    /// Passes the deadline of each run to `notify`, so that the caller can interrupt a single slow
    /// instruction. That instruction's result does not matter: a run that ends after its deadline
    /// is always aborted.
    pub fn on_deadline(self, notify: fn(Instant)) -> Sandbox {
        Sandbox { on_deadline: notify, ..self }
    }

    /// Determines the results of `math.random` in the following runs.
    pub fn set_seed(&mut self, seed: u32) {
        self.seed = seed;
    }

    /// Changes the limits, and frees the interpreter's memory.
    pub fn set_limits(&mut self, limits: Limits) {
        (self.limits, self.interpreter) = (limits, None);
    }

    /// True if the last script was aborted at the memory limit.
    pub fn ran_out_of_memory(&self) -> bool {
        matches!(self.exceeded, Some(Exceeded::Memory))
    }

    /// Checks and caches a script without running it.
    pub fn compile(&mut self, script: &Script) -> Result<(), Reply> {
        let outcome = self
            .metered(|interpreter| Ok(interpreter.function(script)?.err().unwrap_or(Reply::OK)));
        match outcome {
            Outcome::Finished(reply) if !reply.is_error() => Ok(()),
            Outcome::Finished(error) | Outcome::Aborted(error) => Err(error),
        }
    }

    /// Runs a script, compiling it first unless it is cached.
    ///
    /// The reply does not depend on whether the client uses RESP2 or RESP3; `Reply::encode` handles
    /// that difference.
    pub fn run(
        &mut self,
        script: &Script,
        keys: &[Bytes],
        args: &[Bytes],
        _protocol: Protocol,
        host: &mut dyn Host,
    ) -> Outcome {
        // As in Redis 7, each run gets different random numbers, unless the script sets a seed
        // itself.
        let seed = self.seed;
        self.seed = seed.wrapping_add(1);
        let on_deadline = self.on_deadline;
        self.metered(|interpreter| match interpreter.function(script)? {
            Ok(function) => {
                interpreter.context.reset(seed);
                let host = &mut Patient { host, meter: &interpreter.context.meter, on_deadline };
                interpreter.run(function, script.sha(), keys, args, host)
            }
            Err(error) => Ok(error),
        })
    }

    /// Runs `work` under the time and memory limits, and discards the interpreter if it exceeds
    /// them.
    fn metered(&mut self, work: impl FnOnce(&mut Interpreter) -> mlua::Result<Reply>) -> Outcome {
        let mut interpreter =
            match self.interpreter.take().map_or_else(|| Interpreter::new(self.limits), Ok) {
                Ok(interpreter) => interpreter,
                Err(error) => return Outcome::Aborted(error),
            };
        (self.on_deadline)(interpreter.context.meter.start());
        let heap_limit = interpreter.lua.used_memory().saturating_add(self.limits.memory_bytes);
        let result =
            interpreter.lua.set_memory_limit(heap_limit).and_then(|_| work(&mut interpreter));
        let meter = &interpreter.context.meter;
        let result = result.and_then(|reply| meter.check().map(|()| reply));
        let result = result.map_err(|error| failure::describe(meter, &error));
        self.exceeded = meter.exceeded();
        match result {
            Ok(reply) if !meter.is_aborted() => {
                self.interpreter = interpreter.collect_garbage().is_ok().then_some(interpreter);
                Outcome::Finished(reply)
            }
            result => Outcome::Aborted(meter.abort_reply().unwrap_or_else(|| {
                Reply::error(format!(
                    "ERR Error running script: {}",
                    result.err().unwrap_or_default()
                ))
            })),
        }
    }
}

struct Interpreter {
    /// The Lua function, defined in the prelude, that runs a script.
    entry: Function,
    compiler: Compiler,
    tags: Tags,
    /// Compiled scripts by digest. Registry keys are used because mlua can hold only about 8,000
    /// `Function` handles.
    cache: HashMap<String, RegistryKey>,
    cache_bytes: usize,
    /// The size of the Lua heap after the last full garbage collection.
    retained_bytes: usize,
    context: Rc<Context>,
    lua: Lua,
}

impl Interpreter {
    fn new(limits: Limits) -> Result<Interpreter, Reply> {
        let build = || {
            let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
            let lua = Lua::new_with(libraries, LuaOptions::new())?;
            let context = Rc::new(Context::new(limits));
            let (entry, compiler) = library::install(&lua, &context)?;
            let hooked = Rc::clone(&context);
            // Use a global hook, because coroutines inherit it and so cannot escape the time limit.
            lua.set_global_hook(
                HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK),
                move |_, _| hooked.meter.check().map(|()| VmState::Continue),
            )?;
            mlua::Result::Ok(Interpreter {
                entry,
                compiler,
                tags: Tags::new(&lua)?,
                cache: HashMap::new(),
                cache_bytes: 0,
                retained_bytes: lua.used_memory(),
                context,
                lua,
            })
        };
        build().map_err(|error| Reply::error(format!("ERR Cannot start Lua: {error}")))
    }

    /// Returns the script's compiled function, from the cache if possible. For an invalid script,
    /// returns the error reply instead.
    fn function(&mut self, script: &Script) -> mlua::Result<Result<Function, Reply>> {
        if let Some(key) = self.cache.get(script.sha()) {
            return self.lua.registry_value(key).map(Ok);
        }
        let body = match script.body() {
            Ok(body) => body,
            Err(error) => return Ok(Err(error)),
        };
        let function =
            match self.compiler.compile(&self.lua, &self.context.meter, body, SCRIPT_CHUNK)? {
                Ok(function) => function,
                Err(message) => {
                    let prefix = b"ERR Error compiling script (new function): ";
                    return Ok(Err(Reply::error([prefix, &*message.as_bytes()].concat())));
                }
            };
        let bytes = body.len() + CACHE_ENTRY_BYTES;
        if self.cache_bytes + bytes > CACHE_BYTES {
            self.cache.clear();
            self.cache_bytes = 0;
            self.lua.expire_registry_values();
        }
        self.cache.insert(script.sha().to_owned(), self.lua.create_registry_value(&function)?);
        self.cache_bytes += bytes;
        Ok(Ok(function))
    }

    fn run(
        &self,
        function: Function,
        sha: &str,
        keys: &[Bytes],
        args: &[Bytes],
        host: &mut dyn Host,
    ) -> mlua::Result<Reply> {
        let host = RefCell::new(host);
        let command = |values: MultiValue| self.command(values, &mut **host.borrow_mut());
        let (succeeded, result): (bool, Value) = self.lua.scope(|scope| {
            let call = scope.create_function(|_, values| match command(values)? {
                Reply::Error(text) => Err(failure::raise(text)),
                reply => self.converter().to_lua(&reply),
            })?;
            let pcall =
                scope.create_function(|_, values| self.converter().to_lua(&command(values)?))?;
            let keys = self.lua.create_sequence_from(keys.iter().map(Text))?;
            let args = self.lua.create_sequence_from(args.iter().map(Text))?;
            self.entry.call((function, keys, args, call, pcall))
        })?;
        if succeeded {
            return self.converter().to_reply(&result, 0);
        }
        let error = failure::to_value(&self.lua, &self.context.meter, result)?;
        failure::to_reply(&error, sha, self.context.error_position.get())
    }

    fn command(&self, values: MultiValue, host: &mut dyn Host) -> mlua::Result<Reply> {
        let meter = &self.context.meter;
        meter.check()?;
        if values.is_empty() {
            return Ok(Reply::error(
                "ERR Please specify at least one argument for this redis lib call",
            ));
        }
        let command = values.into_iter().map(|value| convert::argument(meter, &value));
        Ok(match command.collect::<mlua::Result<Option<Vec<Bytes>>>>()? {
            Some(command) => host.call(&command),
            None => Reply::error("ERR Lua redis lib command arguments must be strings or integers"),
        })
    }

    fn converter(&self) -> Converter<'_> {
        let Context { meter, protocol, .. } = &*self.context;
        Converter { lua: &self.lua, meter, tags: &self.tags, protocol: protocol.get() }
    }

    /// Runs a full garbage collection if the heap has more than doubled since the last one (see
    /// `GARBAGE_BYTES`). Otherwise one script's garbage would stay allocated. Lua schedules its own
    /// collections by heap size, so it would also collect later during the next script.
    fn collect_garbage(&mut self) -> mlua::Result<()> {
        if self.lua.used_memory() > 2 * self.retained_bytes + GARBAGE_BYTES {
            self.lua.gc_collect()?;
            self.retained_bytes = self.lua.used_memory();
        }
        Ok(())
    }
}

/// A host whose waits do not count against the time limit.
struct Patient<'a> {
    host: &'a mut dyn Host,
    meter: &'a Meter,
    on_deadline: fn(Instant),
}

impl Host for Patient<'_> {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        let reply = self.host.call(command);
        let waited = self.host.take_wait();
        if !waited.is_zero() {
            (self.on_deadline)(self.meter.postpone(waited));
        }
        reply
    }
}

/// Bytes that become a Lua string.
struct Text<'a>(&'a Bytes);

impl IntoLua for Text<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        lua.create_string(self.0).map(Value::String)
    }
}
