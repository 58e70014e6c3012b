//! Differential tests of shortcuts against Lua, on one key.

use resp::{Command, Context, Overlay, ScriptHost, Shortcut, Spec, Stored};
use wire::cache::ops::{Entry, IfValue, Keyed, NO_EXPIRY};
use wire::cache::redis::KeyLayout;
use wire::random::Random;

use super::simple::{generate, pick};
use super::*;

const CONTEXT: Context =
    Context { database: 0, layout: KeyLayout::Single, now_us: 1_000_000_000_000 };
const LOCKS_AND_LIMITERS: [&str; 6] = [
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end",
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('PEXPIRE', KEYS[1], ARGV[2]) or 0",
    "local owner = redis.call('get', KEYS[1])\nif not owner or owner ~= ARGV[1] then return 0 end\nredis.call('unlink', KEYS[1])\nreturn 1",
    "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n",
    "local n\n\nn = redis.call('incrby', KEYS[1], ARGV[2])\nif tonumber(n) == tonumber(ARGV[2]) then redis.call('expire', KEYS[1], ARGV[1]) end\nreturn n",
    "local n = redis.call('incr', KEYS[1]) redis.call('pexpire', KEYS[1], 500) if n > tonumber(ARGV[1]) then return 0 end return 1",
];
const TEXTS: [&str; 14] = [
    "1",
    "1",
    "1",
    "2",
    "2",
    "0",
    "-1",
    "-0",
    "01",
    "1.5",
    "a",
    "9007199254740992",
    "9223372036854775807",
    "99999999999999",
];
/// The productions of a script, its first command, a block, a statement, a write, a condition, an
/// operator and a value.
const GRAMMAR: [(&str, &str); 9] = [
    (
        "P",
        "local a = redis . F B|local a = redis . F if T then redis . W end B|local a = redis . F if T then return redis . W else B end",
    ),
    (
        "F",
        "call ( 'get' , KEYS [ 1 ] )|pcall ( 'GET' , KEYS [ 1 ] )|call ( 'incr' , KEYS [ 1 ] )|call ( \n 'decrby' , KEYS [ 1 ] , V )|pcall ( 'incr' , KEYS [ 1 ] )",
    ),
    ("B", "return V|return a|return T|S B|return T and redis . W or V"),
    (
        "S",
        "redis . W|if T then redis . W end|if T then return V end|a = tonumber ( a )|local a = redis . W",
    ),
    (
        "W",
        "call ( 'del' , KEYS [ 1 ] )|call ( 'expire' , KEYS [ 1 ] , V )|pcall ( 'pexpire' , KEYS [ 1 ] , V )",
    ),
    ("T", "a == V|a == V|V ~= a|not ( a ~= V )|a|a O V|V O a|a and a == V|tonumber ( a ) == V"),
    ("O", "<|<=|>|>="),
    ("V", "A|A|tonumber ( A )|tonumber ( A )|1|1|0|2|'1'|'a'|nil|true|false"),
    ("A", "ARGV [ 1 ]|ARGV [ 2 ]"),
];

/// A key's value and TTL.
type State = Option<(Bytes, u64)>;

impl Host for ScriptHost<'_> {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        ScriptHost::call(self, command)
    }
}

fn entry_of(state: &State) -> (Entry<'_>, &[u8]) {
    state.as_ref().map_or((Entry::stored(0, 0), &[]), |(value, left_ms)| {
        (Entry::stored(value.len(), *left_ms), value)
    })
}

fn state_of(entry: &Entry<'_>, stored: &[u8]) -> State {
    entry.exists().then(|| ([&stored[..entry.kept], &entry.tail].concat().into(), entry.left_ms))
}

fn by_lua(
    sandbox: &mut Sandbox,
    script: &Script,
    args: &[Bytes],
    state: &State,
) -> (Outcome, State) {
    let words = [&["EVAL".into(), "".into(), "1".into(), "key".into()], args].concat();
    let Ok(Command::Data(data)) = Spec::of(&words).unwrap().parse(&words, CONTEXT) else {
        panic!("it has a key")
    };
    let [resp::Part::Script(eval)] = &data.parts[..] else { panic!("it is a script") };
    let stored = state.clone().map_or_else(Stored::default, |(value, left_ms)| Stored {
        version: 1,
        left_ms,
        value,
    });
    let mut overlay = Overlay::from_iter([(eval.stored_keys[0].name().clone(), stored)]);
    let mut host = ScriptHost {
        eval,
        context: CONTEXT,
        is_read_only: false,
        overlay: &mut overlay,
        permit: &|_| Ok(()),
    };
    let outcome = sandbox.run(script, &eval.keys, args, Protocol::Resp2, &mut host);
    let (mut entry, stored) = entry_of(state);
    overlay.commit(0).into_iter().for_each(|(_, op)| _ = entry.apply(stored, op).unwrap());
    (outcome, state_of(&entry, stored))
}

fn by_shortcut(shortcut: &Shortcut, args: &[Bytes], state: &State) -> Option<(Outcome, State)> {
    let (plan, mut ops, mut conditions) = (shortcut.plan(args)?, Vec::new(), Vec::new());
    plan.write(b"key", 0, &mut ops, &mut conditions);
    let conditions = IfValue::read_all(&conditions, shortcut.operations()).unwrap();
    let ((mut entry, stored), mut ops, mut outcome) =
        (entry_of(state), (0..).zip(Keyed::each(&ops).flatten()), Ok(0));
    let reply = shortcut.reply(plan.limit, || {
        let (at, Keyed { op, .. }) = ops.next().unwrap();
        outcome = match conditions.iter().find(|it| it.index == at) {
            Some(condition) => entry.apply_if(stored, op, *condition, outcome),
            None => entry.apply(stored, op),
        };
        outcome
    });
    Some((Outcome::Finished(reply), state_of(&entry, stored)))
}

/// Runs a script both ways on random inputs, and compares the replies and the key. Returns the
/// number of comparisons.
fn compare(sandbox: &mut Sandbox, source: &str, inputs: usize, random: &mut Random) -> usize {
    let script = script(source);
    let Some(shortcut) = script.shortcut() else { return 0 };
    let mut compare = || {
        let args = Vec::from_iter(
            (0..pick(random, [0, 1, 2, 2, 2, 3])).map(|_| pick(random, TEXTS).into()),
        );
        let state = (random.below(4) > 0)
            .then(|| (pick(random, TEXTS).into(), pick(random, [NO_EXPIRY, 700])));
        let found = by_shortcut(shortcut, &args, &state)?;
        assert_eq!(
            found,
            by_lua(sandbox, &script, &args, &state),
            "{source:?} with {args:?} on {state:?}"
        );
        Some(())
    };
    (0..inputs).filter_map(|_| compare()).count()
}

#[test]
fn the_scripts_of_locks_and_limiters_have_shortcuts() {
    let (mut sandbox, mut random) = (sandbox(), Random::new(1));
    for source in LOCKS_AND_LIMITERS {
        let compared = compare(&mut sandbox, source, 600, &mut random);
        assert!(compared > 50, "only {compared} runs of {source}");
    }
}

#[test]
fn generated_shortcuts_do_what_their_scripts_do_in_lua() {
    let mut sandbox = sandbox();
    let scripts = (0..20_000).filter(|seed| {
        let (mut source, mut random) = (String::new(), Random::new(seed << 32));
        generate(&GRAMMAR, &mut random, "P", 4, &mut source);
        compare(&mut sandbox, &source, 30, &mut random) > 0
    });
    assert!(scripts.count() > 500);
}

#[test]
fn a_script_that_may_not_write_has_no_shortcut() {
    assert!(
        script(&format!("#!lua flags=no-writes\n{}", LOCKS_AND_LIMITERS[0])).shortcut().is_none()
    );
}
