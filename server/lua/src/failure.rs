//! Conversions between Rust errors, Lua error values and error replies.
//!
//! A library function written in Rust can raise only mlua's opaque error object, whereas Redis
//! scripts expect a string or a table. When a script catches an error, `prelude.lua` therefore
//! first converts it with [`to_value`].

use std::fmt;

use bytes::Bytes;
use mlua::{Error, Lua, Result, Value};
use resp::Reply;

use crate::compile::{DYNAMIC_CHUNK, SCRIPT_CHUNK};
use crate::meter::{Exceeded, Meter};

/// The prefix of the source position that Lua adds to an error raised in `prelude.lua`.
const PRELUDE_POSITION: &[u8] = b"prelude:";

/// The maximum number of stack frames searched for a position in the user's code.
const FRAMES_SEARCHED: usize = 16;

/// An error reply, which a script sees as a table with the field `err`.
#[derive(Debug)]
struct ErrorReply(Bytes);

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

impl std::error::Error for ErrorReply {}

/// Creates a Lua error that carries a Redis error reply. `text` must start with the error code.
pub fn raise(text: impl Into<Bytes>) -> Error {
    Error::external(ErrorReply(text.into()))
}

/// The chunk name and the current line of a stack frame, if it runs the user's code.
fn frame_position(lua: &Lua, level: usize) -> Option<(&'static str, usize)> {
    lua.inspect_stack(level, |frame| {
        let source = frame.source().source?;
        let chunk = [SCRIPT_CHUNK, DYNAMIC_CHUNK].into_iter().find(|name| *name == source)?;
        Some((chunk, frame.current_line()?))
    })?
}

/// Returns the chunk name and line of the innermost frame in the user's code. After a tail call
/// there may be no such frame.
pub fn position(lua: &Lua) -> Option<(&'static str, usize)> {
    (1..=FRAMES_SEARCHED).find_map(|level| frame_position(lua, level))
}

/// Adds the caller's position to the error of a library function, as Lua's own libraries do.
pub fn with_position(lua: &Lua, error: Error) -> Error {
    match (error, frame_position(lua, 1)) {
        (Error::RuntimeError(message), Some((chunk, line))) => {
            Error::runtime(format!("{}:{line}: {message}", &chunk[1..]))
        }
        (error, _) => error,
    }
}

/// Converts a caught error to the value that a script sees. If the error is a failed allocation, it
/// aborts the script.
pub fn to_value(lua: &Lua, meter: &Meter, caught: Value) -> Result<Value> {
    let error = match &caught {
        Value::Error(error) => root_cause(error),
        Value::String(text) => {
            let text = text.as_bytes();
            if *text == *b"not enough memory" {
                return Err(meter.abort(Exceeded::Memory));
            }
            let position = text.strip_prefix(PRELUDE_POSITION);
            return match position.and_then(|rest| rest.splitn(2, |byte| *byte == b' ').nth(1)) {
                Some(message) => lua.create_string(message).map(Value::String),
                None => Ok(caught.clone()),
            };
        }
        _ => return Ok(caught),
    };
    if let Some(ErrorReply(text)) = error.downcast_ref() {
        return lua.create_table_from([("err", lua.create_string(text)?)]).map(Value::Table);
    }
    lua.create_string(describe(meter, error)).map(Value::String)
}

/// Returns the message of an mlua error, without a traceback. If the error is a failed allocation,
/// it also aborts the script.
pub fn describe(meter: &Meter, error: &Error) -> String {
    match root_cause(error) {
        Error::RuntimeError(message) => {
            message.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        Error::MemoryError(_) => meter.abort(Exceeded::Memory).to_string(),
        other => other.to_string(),
    }
}

fn root_cause(mut error: &Error) -> &Error {
    while let Error::CallbackError { cause, .. } | Error::BadArgument { cause, .. } = error {
        error = cause;
    }
    error
}

/// Builds the error reply for a script's uncaught error, and appends the script's digest and the
/// error's position. `error` must already have been converted by [`to_value`].
pub fn to_reply(error: &Value, sha: &str, position: Option<(&str, usize)>) -> Result<Reply> {
    let mut text = match error {
        Value::Table(table) => match table.raw_get("err")? {
            Value::String(text) => text.as_bytes().to_vec(),
            _ => b"ERR unknown error".to_vec(),
        },
        Value::String(text) => [b"ERR ", &*text.as_bytes()].concat(),
        other => format!("ERR {}", other.to_string()?).into_bytes(),
    };
    let suffix = match position {
        Some((chunk, line)) => format!(" script: {sha}, on {chunk}:{line}."),
        None => format!(" script: {sha}, on {SCRIPT_CHUNK}:?."),
    };
    text.extend_from_slice(suffix.as_bytes());
    Ok(Reply::error(text))
}
