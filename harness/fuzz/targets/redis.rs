//! Fuzzes the Redis protocol. The input must parse into the same frames however it is divided into
//! reads. Parsing and running each command must not panic.
#![no_main]

use keyspace::job::{Job, Request};
use libfuzzer_sys::fuzz_target;
use resp::script::{self, Call, Interpreter, Purpose, ScriptHost};
use resp::{
    Blocking, Command, Context, Form, Frame, Keyspace, Parser, Plan, Protocol, Reply, Shape, Spec,
    decoded,
};
use std::time::Duration;
use wire::auth::{PrincipalId, Rights};
use wire::bytes::Reader;
use wire::cache::redis::KeyLayout;
use wire::cache::steps::results::Status;
use wire::cache::steps::{Action, Step};

const CONTEXT: Context =
    Context { database: 10, layout: KeyLayout::Single, now_us: 1_800_000_000_000_000 };

fuzz_target!(|bytes: &[u8]| {
    // The first two bytes choose where the input is split, and whether the client is
    // unauthenticated.
    let Some((choice, bytes)) = bytes.split_first_chunk() else { return };
    let choice = usize::from(u16::from_le_bytes(*choice));
    let (is_restricted, (front, back)) =
        (choice % 2 == 1, bytes.split_at(choice / 2 % (bytes.len() + 1)));
    let whole = frames([bytes], is_restricted);
    assert_eq!(frames([front, back], is_restricted), whole, "split at {}", front.len());
    assert_eq!(frames(bytes.chunks(1), is_restricted), whole, "split at every point");

    let mut plan = Plan::default();
    plan.reset(CONTEXT);
    let mut shapes = Vec::new();
    for words in whole {
        let units = plan.units().len();
        match words.and_then(|it| command(&it, &mut plan)) {
            Ok(Command::Data(shape) | Command::Blocking(Blocking { shape, .. })) => {
                shapes.push(shape)
            }
            Ok(Command::Publish) => shapes.push(Shape::of_one(Form::Constant(0))),
            Ok(Command::Keyspace(Keyspace::Keys(pattern) | Keyspace::Scan(_, pattern, ..))) => {
                std::hint::black_box(pattern.matches(bytes));
            }
            Ok(Command::Reply(reply) | Command::Probe(reply)) | Err(reply) => {
                plan.truncate(units);
                check(&reply);
            }
            Ok(_) => {}
        }
    }
    if !shapes.is_empty() {
        run(&plan, shapes);
    }
});

/// No command of the fuzzer's gets as far as running a script.
struct NoLua;

impl Interpreter for NoLua {
    fn learn(&mut self, _: &[u8]) {}

    fn run(&mut self, _: &Call<'_>, _: &mut ScriptHost<'_, '_>) -> Option<Result<Reply, Reply>> {
        None
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn unix_us(&self) -> i64 {
        CONTEXT.now_us
    }

    fn on_denied(&mut self, _: &str) {}
}

/// Runs a plan's steps as one group on an empty database, and checks the replies.
fn run(plan: &Plan, shapes: Vec<Shape>) {
    let mut steps = Vec::new();
    for (at, step) in plan.steps().enumerate() {
        assert!(step.names().all(|it| it.starts_with(CONTEXT.prefix())), "a key left its database");
        Step { joins: at > 0, ..step }.write(&mut steps);
    }

    let job = Job {
        principal: PrincipalId::ANONYMOUS,
        rights: Rights::anonymous(),
        now: 1,
        mark: 0,
        keys: Vec::new(),
        requests: vec![Request { session: [0; 16], sequence: 0, steps, sources: Vec::new() }],
    };
    let effects = script::run(job, Purpose::Staging, &mut NoLua, &mut |_| Some(None));
    let effects = effects.expect("no key is refused").remove(0);
    assert!(!effects.needs_log || plan.traits().writes, "a read wrote");

    if let Some(Action::Answer(Status::Done, results)) =
        decoded(&effects.steps).next().map(|it| it.action)
    {
        let mut results = Reader::new(results);
        shapes.into_iter().for_each(|shape| check(&shape.reply(&mut results)));
        assert!(results.is_empty(), "a result belongs to no reply");
    }
}

/// Parses `pieces`, and returns the words of each command, followed by the protocol error if there
/// is one.
fn frames<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    is_restricted: bool,
) -> Vec<Result<Vec<Vec<u8>>, Reply>> {
    let mut parser = Parser::default();
    parser.is_restricted = is_restricted;

    let mut input = Vec::new();
    let mut frames = Vec::new();
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            let used = match parser.next(&input) {
                Ok(Frame::Incomplete) => break,
                Ok(Frame::Skipped(used)) => used,
                Ok(Frame::Command(used)) => {
                    frames.push(Ok(parser.words(&input).map(<[u8]>::to_vec).collect()));
                    used
                }
                Ok(Frame::Oversized(used)) => {
                    frames.push(Err(resp::errors::COMMAND_TOO_LARGE));
                    used
                }
                Err(error) => {
                    frames.push(Err(error));
                    return frames;
                }
            };
            input.drain(..used);
        }
    }
    frames
}

fn command(words: &[Vec<u8>], plan: &mut Plan) -> Result<Command, Reply> {
    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
    Spec::of(&words)?.parse(&words, plan)
}

/// Checks that an encoded reply ends in CRLF, and that an error reply has no other CR or LF. An
/// error can quote a client's bytes, and a line break among them would end the reply early.
fn check(reply: &Reply) {
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut out = Vec::new();
        reply.encode(protocol, &mut out);
        let text = out.strip_suffix(b"\r\n").expect("every reply ends a line");
        assert!(!reply.is_error() || !text.iter().any(|byte| b"\r\n".contains(byte)), "{reply:?}");
    }
}
