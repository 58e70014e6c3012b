//! `tercet cache`: reads, writes and lists keys. Submodules implement the `check`, `namespace`,
//! `stats`, `top`, `watch` and `why` commands.

mod check;
mod namespace;
mod stats;
mod watch;
mod why;

use crate::Done;
use crate::args::{Cache, Common};
use crate::output::{Failure, Output, add_bytes, argument, exit, name};
use client::cache::{Change, ChangeKind, Listed};
use client::{Entry, Freshness};
use serde_json::{Map, Value, json};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use wire::text::Readable;

pub fn cache(common: &Common, command: Cache, output: &Output) -> Done {
    match command {
        Cache::Get { keys, min_version, max_age } => {
            let freshness = min_version.map(Freshness::AtLeast).or(max_age.map(Freshness::AtMost));
            get(common, &keys, freshness.unwrap_or_default(), output)
        }
        Cache::Put { key, value, ttl, if_version, if_absent } => {
            let value = argument(&value)?;
            let client = common.connect()?;

            let mut put = client.cache().put(key.as_bytes(), value);
            if let Some(ttl) = ttl {
                put = put.ttl(ttl);
            }
            if let Some(version) = if_version {
                put = put.if_version(version);
            }
            if if_absent {
                put = put.if_absent();
            }

            let version = put.wait()?;
            client.close();
            print_version(&key, version, output)
        }
        Cache::Append { key, value } => {
            let value = argument(&value)?;
            let client = common.connect()?;
            let version = client.cache().append(key.as_bytes(), value).wait()?;
            client.close();
            print_version(&key, version, output)
        }
        Cache::Del { key, if_version } => {
            let client = common.connect()?;
            let mut delete = client.cache().delete(key.as_bytes());
            if let Some(version) = if_version {
                delete = delete.if_version(version);
            }
            let deleted = delete.wait()?;
            client.close();

            let version = deleted.ok_or_else(|| no_such_key(&key))?;
            let document =
                json!({ "key": name(key.as_bytes()), "version": version, "deleted": true });
            output.result(&document, &version.to_string())?;
            Ok(ExitCode::SUCCESS)
        }
        Cache::Touch { key, ttl } => {
            let client = common.connect()?;
            let version = client.cache().touch(key.as_bytes(), ttl).wait()?;
            client.close();
            let version = version.ok_or_else(|| no_such_key(&key))?;
            print_version(&key, version, output)
        }
        Cache::Incr { key, by, ttl } => {
            let client = common.connect()?;
            let sum = client.cache().increment(key.as_bytes(), by, ttl).wait()?;
            client.close();
            let document = json!({ "key": name(key.as_bytes()), "sum": sum });
            output.result(&document, &sum.to_string())?;
            Ok(ExitCode::SUCCESS)
        }
        Cache::Stats => stats::stats(common, output),
        Cache::Ls { prefix } => list(common, &prefix, output),
        Cache::Watch { prefix, from, position_file } => {
            watch(common, &prefix, watch::Resume { from, position_file }, output)
        }
        Cache::Why { key } => why::why(common, &key, output),
        Cache::Namespace(command) => namespace::namespace(common, command, output),
        Cache::Top(rounds) => stats::top(common, &rounds, output),
        Cache::Check { rounds, near_caches } => check::check(common, &rounds, near_caches, output),
    }
}

/// Prints a key's version after a write.
fn print_version(key: &OsStr, version: u64, output: &Output) -> Done {
    let document = json!({ "key": name(key.as_bytes()), "version": version });
    output.result(&document, &version.to_string())?;
    Ok(ExitCode::SUCCESS)
}

/// Lists entries, printing each page as it arrives.
fn list(common: &Common, prefix: &OsStr, output: &Output) -> Done {
    let client = common.connect()?;

    let mut rest = Some(client.cache().list().prefix(prefix.as_bytes()));
    while let Some(list) = rest {
        let page = list.page().wait()?;
        output.rows(page.lines.iter().map(entry_row))?;
        rest = page.rest;
    }

    client.close();
    Ok(ExitCode::SUCCESS)
}

fn entry_row(entry: &Listed) -> (Value, String) {
    let Listed { key, version, value_bytes, left, .. } = entry;
    let left_ms = left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
    let document = json!({
        "key": name(key),
        "version": version,
        "value_bytes": value_bytes,
        "left_ms": left_ms,
    });

    let left = left.map_or_else(|| String::from("-"), |left| format!("{left:.0?}"));
    let key = key.readable();
    (document, format!("{version:>10} {value_bytes:>8} {left:>8}  {key}"))
}

/// Prints changes until interrupted.
fn watch(common: &Common, prefix: &OsStr, resume: watch::Resume, output: &Output) -> Done {
    watch::follow(common, prefix, resume, output, |Change { key, became, number, value }, watch| {
        let word = format!("{became:?}").to_lowercase();
        let mut document = Map::new();
        document.insert(String::from("key"), name(&key));
        document.insert(String::from("became"), json!(word));
        document.insert(String::from("number"), json!(number));
        if output.json {
            document.insert(String::from("position"), json!(watch.position().to_string()));
        }
        if became == ChangeKind::Written {
            add_bytes(&mut document, "value", &value);
        }

        let key = key.readable();
        let event = if became == ChangeKind::Passed { "superseded" } else { &word };
        let text = format!("{event:<10} {key}  {}", value.readable());
        output.rows([(document.into(), String::from(text.trim_end()))].into_iter())
    })
}

/// Prints the entries that exist, and then fails if any key is missing.
fn get(common: &Common, keys: &[OsString], freshness: Freshness, output: &Output) -> Done {
    let client = common.connect()?;
    let entries = match (keys, freshness) {
        // Prefer `get` to `read` where possible, because `get` works at every cluster feature
        // level.
        ([key], Freshness::Linearizable) => vec![client.cache().get(key.as_bytes()).wait()?],
        _ => client.cache().read(keys.iter().map(|key| key.as_bytes()), freshness).wait()?,
    };

    for (key, entry) in keys.iter().zip(&entries) {
        let Some(Entry { version, value }) = entry else { continue };
        let mut document = Map::new();
        document.insert(String::from("key"), name(key.as_bytes()));
        document.insert(String::from("version"), json!(version));
        add_bytes(&mut document, "value", value);

        // A single value is printed alone, so that it can be piped to another program.
        if keys.len() == 1 {
            output.bytes(&document.into(), value, "")?;
        } else {
            let text = format!("{version:>10} {}  {}", key.as_bytes().readable(), value.readable());
            output.result(&document.into(), &text)?;
        }
    }

    match entries.iter().position(Option::is_none) {
        Some(first_missing) => Err(no_such_key(&keys[first_missing])),
        None => Ok(ExitCode::SUCCESS),
    }
}

fn no_such_key(key: &OsStr) -> Failure {
    let what = format!("the cache has no key \"{}\"", key.as_bytes().readable());
    Failure::Other(exit::NOT_THERE, what)
}
