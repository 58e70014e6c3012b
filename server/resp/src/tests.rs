//! Tests of commands against a small in-memory store. They run as a shard runs them, and as a
//! script's calls, whose effects the store then applies.

use crate::script::{self, Call, Interpreter, Purpose, ScriptHost};
use crate::{Command, Context, Plan, Protocol, Reply, Spec, decoded};
use bytes::Bytes;
use keyspace::job::{self, Effects, Job, Request};
use keyspace::{Budget, Collection, Entries, Group, MILLISECOND, Stored};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use wire::auth::{PrincipalId, Rights};
use wire::bytes::Reader;
use wire::cache::redis::KeyLayout;
use wire::cache::steps::results::Status;
use wire::cache::steps::{Action, Seen, Step};
use wire::random::Random;

const CONTEXT: Context =
    Context { database: 0, layout: KeyLayout::Spread, now_us: 1_000_000_000_000 };
const NOW: u64 = 7 * MILLISECOND;

#[derive(Clone, Default, Debug)]
struct Store {
    /// Every name that has been looked up, with its entry.
    slots: Vec<(Vec<u8>, job::Copy)>,
    mark: u64,
}

/// Stands in for Lua: each script calls the next list of commands, and records their replies.
#[derive(Default)]
struct Scripts {
    commands: Vec<Vec<String>>,
    replies: Vec<Reply>,
    /// True if each script then exceeds a limit.
    aborts: bool,
    /// The clock, and the time that passes after each reading of it.
    elapsed: Cell<Duration>,
    tick: Duration,
}

impl Store {
    fn apply(&mut self, steps: &[Step<'_>]) -> Vec<u8> {
        let mut group = Group::default();
        let mut results = Vec::new();
        group.run(self, steps, &mut { Budget::UNLIMITED }, &mut results).unwrap();

        for draft in group.drafts().iter().filter(|it| it.is_changed || it.is_deleted) {
            let entry = &mut self.slots[draft.handle].1;
            let kept = entry.as_ref().map_or(&[][..], |it| &it.value[..draft.kept]);
            let value = [kept, &draft.tail].concat();
            self.mark += 1;
            *entry = draft.exists().then_some(job::Entry {
                version: self.mark,
                deadline: draft.deadline,
                value,
                collection: draft.collection.as_deref().cloned(),
            });
        }
        results
    }

    /// Runs a command as one group.
    fn run(&mut self, line: &str) -> Reply {
        let mut plan = Plan::default();
        match parse(line, &mut plan) {
            Ok(Command::Data(shape)) => {
                let results = self.apply(&Vec::from_iter(plan.steps()));
                shape.reply(&mut Reader::new(&results))
            }
            Ok(Command::Reply(reply) | Command::Probe(reply)) | Err(reply) => reply,
            other => panic!("{other:?} has no keys"),
        }
    }

    /// Runs one request for each `EVAL` in `calls`, and returns their effects without applying
    /// them.
    fn evaluate(&self, calls: &[&str], scripts: &mut Scripts) -> Vec<Effects> {
        let request = |(at, line): (usize, &&str)| {
            let mut plan = Plan::default();
            let Ok(Command::Eval(eval)) = parse(line, &mut plan) else {
                panic!("{line} is invalid")
            };
            eval.plan(&words(line), &[b'0'; 40], Protocol::Resp2, &mut plan).unwrap();
            Request {
                session: [1; 16],
                sequence: at as u64,
                steps: plan.take_encoded(),
                sources: Vec::new(),
            }
        };
        let job = Job {
            principal: PrincipalId::ANONYMOUS,
            rights: Rights::anonymous(),
            now: NOW,
            mark: self.mark,
            keys: Vec::new(),
            requests: calls.iter().enumerate().map(request).collect(),
        };

        let mut fetch = |name: &[u8]| {
            Some(self.slots.iter().find(|it| it.0 == name).and_then(|it| it.1.clone()))
        };
        script::run(job, Purpose::Entry, scripts, &mut fetch).unwrap()
    }

    /// Runs commands in a script, applies its effects, and returns their replies.
    fn run_in_script(&mut self, call: &str, commands: Vec<String>) -> Vec<Reply> {
        let mut scripts = Scripts { commands: vec![commands], ..Scripts::default() };
        let effects = self.evaluate(&[call], &mut scripts);
        self.apply(&Vec::from_iter(decoded(&effects[0].steps).skip(1)));
        scripts.replies
    }

    fn contents(&self) -> BTreeMap<&[u8], (&[u8], u64)> {
        let entries = self.slots.iter().filter_map(|(name, entry)| Some((name, entry.as_ref()?)));
        entries.map(|(name, entry)| (&name[..], (&entry.value[..], entry.deadline))).collect()
    }
}

impl Entries for Store {
    type Handle = usize;
    type Error = ();

    fn now(&self) -> u64 {
        NOW
    }

    fn mark(&self) -> u64 {
        self.mark
    }

    fn find(&mut self, name: &[u8], _: bool) -> Result<usize, ()> {
        Ok(self.slots.iter().position(|it| it.0 == name).unwrap_or_else(|| {
            self.slots.push((name.to_vec(), None));
            self.slots.len() - 1
        }))
    }

    fn hash(at: usize) -> u64 {
        at as u64
    }

    fn get(&self, at: usize) -> Option<Stored<&[u8]>> {
        let job::Entry { version, deadline, value, .. } = self.slots[at].1.as_ref()?;
        Some(Stored { version: *version, deadline: *deadline, value })
    }

    fn collection(&self, at: usize) -> Option<&Collection> {
        self.slots[at].1.as_ref()?.collection.as_ref()
    }

    fn on_read(&self, _: usize, _: &[u8]) {}

    fn has_stayed_absent(&mut self, _: &[u8], _: u64) -> bool {
        true
    }

    fn mark_after(&self, _: [u8; 16], _: u64) -> Option<u64> {
        None
    }
}

impl Interpreter for Scripts {
    fn learn(&mut self, _: &[u8]) {}

    fn run(&mut self, _: &Call<'_>, host: &mut ScriptHost<'_, '_>) -> Option<Result<Reply, Reply>> {
        for line in self.commands.remove(0) {
            let command = Vec::from_iter(words(&line).into_iter().map(Bytes::copy_from_slice));
            self.replies.push(host.call(&command));
        }
        Some(if self.aborts { Err(Reply::error("ERR aborted")) } else { Ok(Reply::OK) })
    }

    fn elapsed(&self) -> Duration {
        self.elapsed.replace(self.elapsed.get() + self.tick)
    }

    fn unix_us(&self) -> i64 {
        CONTEXT.now_us
    }

    fn on_denied(&mut self, _: &str) {}
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

/// Replaces the one-letter `keys` in a command by keys of 600 bytes.
fn lengthen(line: &str, keys: &str) -> String {
    let words = line.split(' ').map(|it| it.repeat(if keys.contains(it) { 600 } else { 1 }));
    Vec::from_iter(words).join(" ")
}

fn parse(line: &str, plan: &mut Plan) -> Result<Command, Reply> {
    plan.reset(CONTEXT);
    Spec::of(&words(line))?.parse(&words(line), plan)
}

fn text(reply: &Reply) -> String {
    let mut out = Vec::new();
    reply.encode(Protocol::Resp2, &mut out);
    String::from_utf8(out).unwrap().replace("\r\n", " ").trim_end().to_owned()
}

/// Scripts that call these commands.
fn scripts(commands: &[&[&str]]) -> Scripts {
    let commands = commands.iter().map(|lines| lines.iter().map(|it| it.to_string()).collect());
    Scripts { commands: commands.collect(), ..Scripts::default() }
}

/// The checks and writes of effects, each with its key.
fn checks_and_writes(effects: &Effects) -> Vec<(&[u8], Action<'_>)> {
    let steps = decoded(&effects.steps).skip(1);
    steps.map(|step| (&step.key.name[CONTEXT.prefix().len()..], step.action)).collect()
}

/// A sequence of commands to run in order, each with its expected reply in RESP2.
const SESSION: &[(&str, &str)] = &[
    ("SET a 1 XX", "$-1"),
    ("set a 1 nx px 5000", "+OK"),
    ("SET a 2 NX GET", "$1 1"),
    ("SET a 3 IFEQ 2", "$-1"),
    ("SET a 3 IFEQ 1 KEEPTTL", "+OK"),
    ("INCRBY a 4", ":7"),
    ("PTTL a", ":5000"),
    ("EXPIRETIME a", ":1000005"),
    ("EXPIRE a 4 GT", ":0"),
    ("EXPIRE a 8640000 XX GT", ":1"),
    ("RENAME a b", "+OK"),
    ("TTL b", ":8640000"),
    ("TTL a", ":-2"),
    ("MSETNX a 1 b 2", ":0"),
    ("MGET a b", "*2 $-1 $1 7"),
    ("GETEX b PERSIST", "$1 7"),
    ("TTL b", ":-1"),
    ("APPEND b 00", ":3"),
    ("SETRANGE b 1 1x", ":3"),
    ("GETRANGE b -2 9", "$2 1x"),
    ("GETRANGE b -1 -5", "$0"),
    ("INCR b", "-ERR value is not an integer or out of range"),
    ("INCRBYFLOAT a 0.1", "$3 0.1"),
    ("INCRBYFLOAT a 2e-1", "$3 0.3"),
    ("INCRBYFLOAT a -10.3", "$3 -10"),
    ("INCRBYFLOAT a 1e30", "$31 1000000000000000000000000000000"),
    ("INCRBYFLOAT a inf", "-ERR increment would produce NaN or Infinity"),
    ("SET c x EXAT 5", "+OK"),
    ("EXISTS a b c a", ":3"),
    ("DELIFEQ b 71x", ":1"),
    ("APPEND c ", ":0"),
    ("TYPE c", "+string"),
    ("PEXPIRE c -1", ":1"),
    ("GETSET c 5", "$-1"),
    ("GETDEL c", "$1 5"),
    ("MSET a 1 b 9223372036854775807", "+OK"),
    ("INCR b", "-ERR increment or decrement would overflow"),
    ("RENAMENX a b", ":0"),
    ("DEL a b c", ":2"),
    ("RENAME a b", "-ERR no such key"),
    ("SET a 1 EX 0", "-ERR invalid expire time in 'set' command"),
    ("SET a 1 EX 1 PX 1", "-ERR syntax error"),
    ("EXPIRE a 9223372036854775807", "-ERR invalid expire time in 'expire' command"),
    ("SETRANGE a 1048576 x", "-ERR string exceeds maximum allowed size (1 MiB)"),
    ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
];

#[test]
fn commands_reply_as_in_redis() {
    let mut store = Store::default();
    for (line, expected) in SESSION {
        assert_eq!(text(&store.run(line)), *expected, "{line}");
    }
    let unknown = "-ERR unknown command 'HSAT', with args beginning with: 'a  +OK'";
    assert_eq!(text(&store.run("HSAT a\r\n+OK")), unknown);
    assert_eq!(text(&store.run("COMMAND GETKEYS MSET a 1 b 2")), "*2 $1 a $1 b");
    assert!(store.run(&"COMMAND GETKEYS ".repeat(100_000)).is_error());
}

#[test]
fn a_scripts_effects_leave_what_its_commands_would_have_left_one_by_one() {
    let mut random = Random::new(1);
    let (mut direct, mut scripted) = (Store::default(), Store::default());
    for _ in 0..3_000 {
        let count = random.usize(1..=5);
        let lines =
            Vec::from_iter((0..count).map(|_| SESSION[random.usize(..SESSION.len())].0.to_owned()));
        let expected = Vec::from_iter(lines.iter().map(|line| direct.run(line)));
        assert_eq!(scripted.run_in_script("EVAL - 3 a b c", lines.clone()), expected, "{lines:?}");
        assert_eq!(scripted.contents(), direct.contents(), "{lines:?}");
    }
}

#[test]
fn long_keys_behave_as_short_ones_do() {
    let mut random = Random::new(2);
    let (mut short, mut long) = (Store::default(), Store::default());
    let more = ["STRLEN a", "APPEND a 1", "RENAME b a", "RENAME a c", "SET a "];
    let lines = Vec::from_iter(SESSION.iter().map(|it| it.0).chain(more));
    for _ in 0..3_000 {
        let line = lines[random.usize(..lines.len())];
        let reply = match random.bool() {
            true => long.run(&lengthen(line, "ac")),
            false => {
                let call = lengthen("EVAL - 3 a b c", "ac");
                long.run_in_script(&call, vec![lengthen(line, "ac")]).remove(0)
            }
        };
        assert_eq!(reply, short.run(line), "{line}");

        let whole = |(name, (value, _))| crate::key::of_entry(b"redis0/", name, value).to_vec();
        let lengthened =
            |name: &[u8]| lengthen(str::from_utf8(&name[7..]).unwrap(), "ac").into_bytes();
        let listed = long.contents().into_iter().map(whole);
        assert!(listed.eq(short.contents().into_keys().map(lengthened)), "{line}");
    }
}

#[test]
fn effects_check_every_key_that_was_read_and_no_other() {
    let mut store = Store::default();
    store.run("SET b 1");

    let effects = store.evaluate(&["EVAL - 3 a b c"], &mut scripts(&[&["GET a", "DEL b"]]));
    let expected = [
        (&b"a"[..], Action::Expect(Seen::Absent)),
        (b"b", Action::Expect(Seen::Version(1))),
        (b"b", Action::Remove),
    ];
    assert_eq!(checks_and_writes(&effects[0]), expected);
    assert!(effects[0].needs_log);

    let effects = store.evaluate(&["EVAL - 3 a b c"], &mut scripts(&[&["GET b"]]));
    assert!(!effects[0].needs_log);
}

#[test]
fn an_aborted_script_writes_nothing_but_its_reads_are_checked() {
    let mut aborting = Scripts { aborts: true, ..scripts(&[&["MSETNX {t}a 1 {t}b 2"]]) };
    let effects = Store::default().evaluate(&["EVAL - 1 {t}a"], &mut aborting);
    assert_eq!(aborting.replies, [Reply::Integer(1)]);

    let absent = Action::Expect(Seen::Absent);
    assert_eq!(checks_and_writes(&effects[0]), [(&b"{t}a"[..], absent), (b"{t}b", absent)]);
    let answer = decoded(&effects[0].steps).next().unwrap().action;
    assert!(
        matches!(answer, Action::Answer(Status::Done, reply) if reply.ends_with(b"-ERR aborted\r\n"))
    );
}

#[test]
fn a_script_that_reads_an_earlier_ones_write_depends_on_its_call() {
    let mut both = scripts(&[&["SET a 5"], &["GET a"]]);
    let effects = Store::default().evaluate(&["EVAL - 1 a"; 2], &mut both);
    assert_eq!(both.replies[1], Reply::bulk("5"));

    let writer = Seen::WrittenBy { session: [1; 16], sequence: 0 };
    assert_eq!(checks_and_writes(&effects[1]), [(&b"a"[..], Action::Expect(writer))]);
    assert!(effects[1].needs_log);
}

#[test]
fn a_script_reaches_only_the_tags_of_its_declared_keys() {
    let cases = [
        ("GET a", "$-1"),
        ("MGET a b", "-ERR Script attempted to access the undeclared key 'b'"),
        ("SET a 1", "-ERR Write commands are not allowed"),
        ("KEYS *", "-ERR KEYS in a script needs the single layout"),
        ("EVAL - 0", "-ERR This Redis command is not allowed"),
        ("SELECT 1", "+OK"),
        ("GET a", "-ERR Script attempted to access the undeclared key 'a'"),
    ];
    let commands = cases.iter().map(|(line, _)| line.to_string()).collect();
    let replies = Store::default().run_in_script("EVAL_RO - 1 a", commands);
    for ((line, expected), reply) in cases.iter().zip(replies.iter().map(text)) {
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

#[test]
fn a_slow_transaction_is_discarded_only_if_it_copies_very_much() {
    let status_after_renames = |value_bytes: usize| {
        let mut plan = Plan::default();
        plan.reset(CONTEXT);
        let fill = format!("SETRANGE a {value_bytes} x");
        for line in [fill.as_str()].into_iter().chain(["RENAME a b", "RENAME b a"].repeat(50)) {
            Spec::of(&words(line)).unwrap().parse(&words(line), &mut plan).unwrap();
        }

        let mut steps = Vec::new();
        for (at, step) in plan.steps().enumerate() {
            Step { joins: at > 0, ..step }.write(&mut steps);
        }
        let job = Job {
            principal: PrincipalId::ANONYMOUS,
            rights: Rights::anonymous(),
            now: NOW,
            mark: 0,
            keys: Vec::new(),
            requests: vec![Request { session: [1; 16], sequence: 1, steps, sources: Vec::new() }],
        };

        let mut slow = Scripts { tick: Duration::from_millis(400), ..Scripts::default() };
        let effects = script::run(job, Purpose::Staging, &mut slow, &mut |_| Some(None)).unwrap();
        match decoded(&effects[0].steps).next().unwrap().action {
            Action::Answer(status, _) => status,
            other => panic!("{other:?} is no answer"),
        }
    };

    assert_eq!(status_after_renames(10), Status::Done);
    assert_eq!(status_after_renames(1_000_000), Status::Failed);
}
