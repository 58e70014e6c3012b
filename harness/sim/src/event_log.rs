//! The event log of `--verbose`: one line for each request, reply, committed entry, crash, start
//! and engine note.

use crate::layout::EngineId;
use engine::entry::Entry;
use engine::ids::GroupId;
use engine::time::Time;
use std::fmt::Arguments;
use std::sync::atomic::{AtomicBool, Ordering};
use wire::limits::FRAME_BYTES_MAX;
use wire::message::Error;
use wire::{Code, Header, Kind, Request};

/// The number of bytes to print from a body that is not decoded.
const BYTES_SHOWN: usize = 96;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Prints the events of all later runs to standard output. Printing does not affect a run.
pub fn print_events() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

pub(crate) fn line(now: Time, text: Arguments<'_>) {
    if is_enabled() {
        println!("{:.6} {text}", now.since(Time(0)).as_secs_f64());
    }
}

pub(crate) fn entry(now: Time, group: GroupId, entry: &Entry<'_>) {
    if is_enabled() {
        let (header, body) = (entry.header, describe(entry.header.kind, entry.payload));
        let (index, term, time) = (header.index, header.term, header.time);
        line(now, format_args!("group {group} commits {index} of term {term} at {time:?}: {body}"));
    }
}

/// Logs the frames that an engine receives or sends on a client connection.
pub(crate) fn frames(now: Time, at: EngineId, verb: &str, conn: u32, mut bytes: &[u8]) {
    while is_enabled()
        && let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX)
    {
        bytes = &bytes[frame.used..];
        let Header { kind, request, shard, .. } = frame.header;
        let (node, body) = (at.node + 1, describe(kind, frame.body));
        line(now, format_args!("node {node} {verb} {conn}/{request} for shard {shard}: {body}"));
    }
}

fn describe(kind: Kind, body: &[u8]) -> String {
    if let Ok(request) = Request::read(kind, body) {
        return format!("{request}: {request:x?}");
    }
    let error = Error::decode(body).ok().filter(|_| kind == Error::KIND);
    match error.and_then(|it| Code::from_number(it.code)) {
        Some(code) => code.slug().into(),
        None => format!("kind {:#06x} {:x?}", kind.0, &body[..body.len().min(BYTES_SHOWN)]),
    }
}
