//! Tests of commands against a small in-memory store. They cover all three execution strategies of
//! `Class`: a read, an operation applied by the shard, and a transaction.

use crate::{
    Class, Command, Context, Data, Overlay, Part, Protocol, Reply, ScriptHost, Spec, Stored,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use wire::cache::ops::{Entry, Op, Outcome};
use wire::cache::redis::KeyLayout;
use wire::random::Random;

const CONTEXT: Context =
    Context { database: 0, layout: KeyLayout::Spread, now_us: 1_000_000_000_000 };

#[derive(Clone, Default, Debug)]
struct Store(BTreeMap<Bytes, Stored>);

impl Store {
    fn get(&self, key: &[u8]) -> Stored {
        self.0.get(key).cloned().unwrap_or_default()
    }

    fn apply(&mut self, key: &Bytes, op: Op<&[u8]>) -> Outcome {
        let Stored { version, left_ms, value } = self.get(key);
        let mut entry = Entry::stored(value.len(), left_ms);
        let outcome = entry.apply(&value, op);
        let value = [&value[..entry.kept], &entry.tail].concat().into();
        let version = version + u64::from(entry.is_changed);
        self.0.insert(key.clone(), Stored { version, left_ms: entry.left_ms, value });
        self.0.retain(|_, it| it.left_ms > 0);
        outcome
    }

    fn overlay(&self) -> Overlay {
        let all = script(&format!("EVAL - 6 a b c {}", lengthen("a b c", "abc")));
        all.keys().iter().map(|key| (key.name().clone(), self.get(key))).collect()
    }

    fn commit(&mut self, overlay: &Overlay) {
        for (key, op) in overlay.commit(0) {
            self.apply(key, op).unwrap();
        }
    }

    /// Runs a command with the execution strategy that `Class::of` selects.
    fn run(&mut self, line: &str) -> Reply {
        let Data { parts, combine } = match parse(line) {
            Ok(Command::Data(data)) => data,
            Ok(Command::Reply(reply) | Command::Probe(reply)) | Err(reply) => return reply,
            other => panic!("{other:?} has no keys"),
        };
        let (class, mut overlay) = (Class::of(&parts), self.overlay());
        let reply = combine.of(parts.iter().map(|part| match (class, part.op()) {
            (Class::Read, _) => part.read(self.get(&part.keys()[0])),
            (Class::Apply, Some((key, op))) => part.reply(self.apply(key.name(), op)),
            _ => part.run(&mut overlay),
        }));
        self.commit(&overlay);
        reply
    }

    fn contents(&self) -> Vec<(&Bytes, &Bytes, u64)> {
        self.0.iter().map(|(key, it)| (key, &it.value, it.left_ms)).collect()
    }
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// Replaces the one-letter `keys` in a command by keys of 600 bytes.
fn lengthen(line: &str, keys: &str) -> String {
    let words = line.split(' ').map(|it| it.repeat(if keys.contains(it) { 600 } else { 1 }));
    Vec::from_iter(words).join(" ")
}

fn parse(line: &str) -> Result<Command, Reply> {
    Spec::of(&words(line))?.parse(&words(line), CONTEXT)
}

fn text(reply: &Reply) -> String {
    let mut out = Vec::new();
    reply.encode(Protocol::Resp2, &mut out);
    String::from_utf8(out).unwrap().replace("\r\n", " ").trim_end().to_owned()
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
    let unknown = "-ERR unknown command 'HSET', with args beginning with: 'a  +OK'";
    assert_eq!(text(&store.run("HSET a\r\n+OK")), unknown);
    assert_eq!(text(&store.run("COMMAND GETKEYS MSET a 1 b 2")), "*2 $1 a $1 b");
    assert!(store.run(&"COMMAND GETKEYS ".repeat(100_000)).is_error());
}

fn host<'a>(eval: &'a Part, overlay: &'a mut Overlay) -> ScriptHost<'a> {
    let Part::Script(eval) = eval else { panic!("it is no script") };
    ScriptHost {
        eval,
        context: CONTEXT,
        is_read_only: eval.is_read_only,
        overlay,
        permit: &|_| Ok(()),
    }
}

fn script(line: &str) -> Part {
    let Ok(Command::Data(mut data)) = parse(line) else { panic!("{line} is invalid") };
    data.parts.remove(0)
}

#[test]
fn a_committed_script_leaves_what_its_commands_would_have_left_one_by_one() {
    let (mut random, eval) = (Random::new(1), script("EVAL - 3 a b c"));
    let (mut direct, mut scripted) = (Store::default(), Store::default());
    for _ in 0..3_000 {
        let mut overlay = scripted.overlay();
        for _ in 0..=random.below(5) {
            let (line, _) = SESSION[random.below(SESSION.len() as u64) as usize];
            assert_eq!(host(&eval, &mut overlay).call(&words(line)), direct.run(line), "{line}");
        }
        scripted.commit(&overlay);
        assert_eq!(scripted.contents(), direct.contents());
    }
}

#[test]
fn long_keys_behave_as_short_ones_do() {
    let (mut random, eval) = (Random::new(2), script(&lengthen("EVAL - 3 a b c", "ac")));
    let (mut short, mut long) = (Store::default(), Store::default());
    let lines = SESSION.iter().map(|it| it.0).chain([
        "STRLEN a",
        "APPEND a 1",
        "RENAME b a",
        "RENAME a c",
        "SET a ",
    ]);
    let lines = Vec::from_iter(lines);
    for _ in 0..3_000 {
        let (line, mut overlay) =
            (lines[random.below(lines.len() as u64) as usize], long.overlay());
        let reply = match random.below(2) {
            0 => long.run(&lengthen(line, "ac")),
            _ => host(&eval, &mut overlay).call(&words(&lengthen(line, "ac"))),
        };
        long.commit(&overlay);
        assert_eq!(reply, short.run(line), "{line}");
        let listed = long
            .0
            .iter()
            .map(|(name, it)| crate::key::of_entry(b"redis0/", name, &it.value).to_vec());
        let expected = short
            .0
            .keys()
            .map(|name| lengthen(str::from_utf8(&name[7..]).unwrap(), "ac").into_bytes());
        assert!(listed.eq(expected), "{line}");
    }
}

#[test]
fn an_undeclared_key_must_be_confirmed_even_after_a_rollback() {
    let fetched = |versions: &[u64]| {
        let entries = versions.iter().map(|&version| Stored { version, ..Stored::default() });
        Overlay::from_iter(["redis0/{t}a", "redis0/{t}b"].map(Bytes::from).into_iter().zip(entries))
    };
    let (mut overlay, eval) = (fetched(&[0]), script("EVAL - 1 {t}a"));
    assert_eq!(host(&eval, &mut overlay).call(&words("MSETNX {t}a 1 {t}b 2")), Reply::Integer(1));
    overlay.roll_back(fetched(&[0]));
    assert_eq!((overlay.assumptions(), overlay.commit(0).len()), (1, 0));
    assert_eq!(
        [[0, 0], [0, 7], [7, 0]].map(|it| fetched(&it).confirms(&overlay)),
        [true, false, false].map(Some)
    );
    assert_eq!([[0], [7]].map(|it| fetched(&it).confirms(&overlay)), [None, Some(false)]);
}

#[test]
fn a_commit_checks_every_key_that_was_used_and_no_other() {
    let (mut store, eval) = (Store::default(), script("EVAL - 3 a b c"));
    store.run("SET b 1");
    let mut overlay = store.overlay();
    host(&eval, &mut overlay).call(&words("GET a"));
    assert!(overlay.commit(0).is_empty());
    host(&eval, &mut overlay).call(&words("DEL b"));
    let (a, b) = (&Bytes::from("redis0/a"), &Bytes::from("redis0/b"));
    assert_eq!(overlay.commit(0), [(a, Op::Check(0)), (b, Op::Check(1)), (b, Op::Delete)]);
    assert!(overlay.is_unchanged(a, 0) && !overlay.is_unchanged(b, 1));
    assert_eq!(overlay.commit(9)[..2], [(a, Op::AbsentSince(9)), (b, Op::Check(1))]);
}

#[test]
fn a_script_reaches_only_the_tags_of_its_declared_keys() {
    let (mut overlay, eval) = (Store::default().overlay(), script("EVAL_RO - 1 a"));
    let mut host = host(&eval, &mut overlay);
    for (line, expected) in [
        ("GET a", "$-1"),
        ("MGET a b", "-ERR Script attempted to access the undeclared key 'b'"),
        ("SET a 1", "-ERR Write commands are not allowed"),
        ("KEYS *", "-ERR This Redis command is not allowed"),
        ("EVAL - 0", "-ERR This Redis command is not allowed"),
        ("SELECT 1", "+OK"),
        ("GET a", "-ERR Script attempted to access the undeclared key 'a'"),
    ] {
        let reply = text(&host.call(&words(line)));
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

#[test]
fn parts_with_one_tag_become_adjacent_and_keep_their_order() {
    let Ok(Command::Data(data)) = parse("DEL x{1} y z{1} y w") else { panic!("it is valid") };
    let mut order = Vec::new();
    crate::group_by_tag(&data.parts, 0..5, &mut order);
    assert_eq!(order, [(0, false), (2, true), (1, false), (3, true), (4, false)]);
}
