//! The Lua `redis` table, except for `call` and `pcall`. Those two functions are supplied for each
//! script execution.

use mlua::{Result, Table, Value};
use resp::Protocol;

use super::{Call, Library};
use crate::failure::raise;

const CONSTANTS: [(&str, i64); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_02_04),
];

pub(super) fn install(library: &Library) -> Result<()> {
    for (name, value) in CONSTANTS {
        library.table.set(name, value)?;
    }
    library.table.set("REDIS_VERSION", resp::VERSION)?;
    library.define("status_reply", |call| reply_table(call, "ok", <[u8]>::to_vec))?;
    library.define("error_reply", |call| reply_table(call, "err", error_text))?;
    library.define("sha1hex", sha1hex)?;
    library.define("log", log)?;
    library.define("setresp", setresp)?;
    library.define("set_repl", set_repl)?;
    library.define("replicate_commands", |_| Ok(true))
}

fn reply_table(call: &Call, tag: &str, text: fn(&[u8]) -> Vec<u8>) -> Result<Table> {
    let (tag, text) = match call.value(0) {
        Value::String(given) if call.args.len() == 1 => (tag, text(&given.as_bytes())),
        _ => ("err", b"ERR wrong number or type of arguments".to_vec()),
    };
    call.meter.tick(text.len())?;
    call.lua.create_table_from([(tag, call.lua.create_string(text)?)])
}

/// Normalizes the text given to `redis.error_reply`: removes a leading `-` and trailing line
/// breaks. The first word serves as the error code, so a text of only one word gets the prefix
/// `ERR`.
fn error_text(given: &[u8]) -> Vec<u8> {
    let mut text = given.strip_prefix(b"-").unwrap_or(given);
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    if text.contains(&b' ') { text.to_vec() } else { [b"ERR ", text].concat() }
}

fn sha1hex(call: &Call) -> Result<String> {
    if call.args.len() != 1 {
        return Err(raise("ERR wrong number of arguments"));
    }
    let mut hash = sha1_smol::Sha1::new();
    if let Some(text) = call.lua.coerce_string(call.value(0).clone())? {
        for piece in text.as_bytes().chunks(1 << 16) {
            call.meter.tick(piece.len())?;
            hash.update(piece);
        }
    }
    Ok(hash.digest().to_string())
}

/// Implements `redis.log`. It validates its arguments, but logs nothing.
fn log(call: &Call) -> Result<()> {
    match call.integer(0) {
        _ if call.args.len() < 2 => Err(raise("ERR redis.log() requires two arguments or more.")),
        Ok(0..=3) => Ok(()),
        Ok(_) => Err(raise("ERR Invalid debug level.")),
        Err(_) => Err(raise("ERR First argument must be a number (log level).")),
    }
}

fn setresp(call: &Call) -> Result<()> {
    call.context.protocol.set(match call.integer(0) {
        _ if call.args.len() != 1 => {
            return Err(raise("ERR redis.setresp() requires one argument."));
        }
        Ok(2) => Protocol::Resp2,
        Ok(3) => Protocol::Resp3,
        _ => return Err(raise("ERR RESP version must be 2 or 3.")),
    });
    Ok(())
}

/// Implements `redis.set_repl`. It only validates its argument, because every write is always
/// replicated.
fn set_repl(call: &Call) -> Result<()> {
    match call.integer(0).unwrap_or(0) {
        _ if call.args.len() != 1 => Err(raise("ERR redis.set_repl() requires two arguments.")),
        0..=3 => Ok(()),
        _ => Err(raise(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}
