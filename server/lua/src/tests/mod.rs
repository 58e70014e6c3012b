//! Tests of the sandbox through its public API.

mod isolation;
mod libraries;
mod limits;
mod redis;
mod shortcuts;

use std::time::Duration;

use bytes::Bytes;
use resp::{Protocol, Reply};

use crate::{Host, Limits, Outcome, Sandbox, Script};

/// A host that records commands, and gives the same reply to each.
struct Recorder {
    commands: Vec<Vec<Bytes>>,
    reply: Reply,
}

impl Recorder {
    fn new(reply: Reply) -> Recorder {
        Recorder { commands: Vec::new(), reply }
    }
}

impl Host for Recorder {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        self.commands.push(command.to_vec());
        self.reply.clone()
    }
}

/// Creates a sandbox with a time limit long enough for a busy host.
fn sandbox() -> Sandbox {
    Sandbox::new(Limits { time: Duration::from_secs(120), ..Limits::default() }).unwrap()
}

fn script(source: &str) -> Script {
    Script::new(Bytes::copy_from_slice(source.as_bytes()))
}

fn run_with(sandbox: &mut Sandbox, source: &str, host: &mut Recorder) -> Outcome {
    sandbox.run(&script(source), &["key".into()], &["a".into(), "b".into()], Protocol::Resp2, host)
}

fn run(sandbox: &mut Sandbox, source: &str) -> Outcome {
    run_with(sandbox, source, &mut Recorder::new(Reply::OK))
}

/// Formats a finished script's reply as RESP3, with line breaks replaced by spaces.
#[track_caller]
fn shown(outcome: Outcome) -> String {
    let Outcome::Finished(reply) = outcome else { panic!("{outcome:?}") };
    let mut encoded = Vec::new();
    reply.encode(Protocol::Resp3, &mut encoded);
    String::from_utf8_lossy(&encoded).replace("\r\n", " ").trim_end().to_owned()
}

/// Checks that each script's reply contains the given text.
#[track_caller]
fn assert_replies_contain(cases: &[(&str, &str)]) {
    let mut sandbox = sandbox();
    for (source, expected) in cases {
        let reply = shown(run(&mut sandbox, source));
        assert!(reply.contains(expected), "{source}\n  gave {reply:.300}\n  expected {expected}");
    }
}

/// Runs a script that makes its own assertions, with two helpers:
///
/// - `fails(text, function, ...)` asserts that the call raises an error that contains `text`.
/// - `same(expected, ...)` asserts that the other arguments, joined by spaces, equal `expected`.
#[track_caller]
fn assert_passes(source: &str) {
    const HELPERS: &str = "local function fails(text, ...) local ok, e = pcall(...) \
        if ok or not e:find(text, 1, true) then error('got ' .. tostring(e), 2) end end \
        local function same(expected, ...) local all = {...} \
        for i = 1, select('#', ...) do all[i] = tostring(all[i]) end all = table.concat(all, ' ') \
        if all ~= expected then error('got ' .. all, 2) end end ";
    assert_eq!(shown(run(&mut sandbox(), &format!("{HELPERS}{source} return 1"))), ":1");
}

/// Runs a test on a thread with the 8 MiB stack that this crate requires.
fn on_worker_stack(test: fn()) {
    std::thread::Builder::new().stack_size(8 << 20).spawn(test).unwrap().join().unwrap();
}
