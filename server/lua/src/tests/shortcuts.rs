//! Differential tests of shortcuts against Lua, on one key.

use keyspace::MILLISECOND;
use keyspace::job::{Entry, Job, Request};
use resp::script::{self, Call, Interpreter, Purpose, ScriptHost};
use resp::{Command, Context, Plan, Shortcut, Spec, decoded};
use wire::auth::{PrincipalId, Rights};
use wire::bytes::Reader;
use wire::cache::redis::KeyLayout;
use wire::cache::steps::{Action, NEVER};
use wire::random::Random;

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

/// Text that is inserted between tokens, to reach the edges of the subset and of Lua's syntax.
const NOISE: &str = "\n|\r|\x0c|\0|--|--x\n|--x\r|--[[\n|]]|;|,|(|)|.|..|=|[|'|\\|e1|x| end | return | local KEYS | local do ";

/// A key's value and deadline.
type State = Option<(Bytes, u64)>;

/// Runs one script, and keeps its outcome.
struct Lua<'a> {
    sandbox: &'a mut Sandbox,
    script: &'a Script,
    outcome: Option<Outcome>,
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        ScriptHost::call(self, command)
    }
}

impl Interpreter for Lua<'_> {
    fn learn(&mut self, _: &[u8]) {}

    fn run(
        &mut self,
        call: &Call<'_>,
        host: &mut ScriptHost<'_, '_>,
    ) -> Option<Result<Reply, Reply>> {
        self.outcome =
            Some(self.sandbox.run(self.script, &call.keys, &call.args, Protocol::Resp2, host));
        Some(Ok(Reply::OK))
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn unix_us(&self) -> i64 {
        CONTEXT.now_us
    }

    fn on_denied(&mut self, _: &str) {}
}

fn pick<T>(random: &mut Random, choices: impl IntoIterator<Item = T>) -> T {
    let mut choices = Vec::from_iter(choices);
    choices.swap_remove(random.below(choices.len() as u64) as usize)
}

fn generate(
    grammar: &[(&str, &str)],
    random: &mut Random,
    symbol: &str,
    depth: u32,
    out: &mut String,
) {
    let Some((_, productions)) = grammar.iter().find(|(name, _)| *name == symbol) else {
        let separator = match random.below(100) {
            0 => pick(random, NOISE.split('|')),
            1 | 2 => "",
            _ => " ",
        };
        return out.extend([symbol, separator]);
    };
    let choices = if depth == 0 && "BS".contains(symbol) { 1 } else { usize::MAX };
    for symbol in pick(random, productions.split('|').take(choices)).split(' ') {
        generate(grammar, random, symbol, depth.saturating_sub(1), out);
    }
}

/// Runs a plan's steps on the key. Returns their results, and the key's new state.
fn run_plan(lua: &mut Lua<'_>, mut plan: Plan, state: &State) -> (Vec<u8>, State) {
    let request =
        Request { session: [0; 16], sequence: 0, steps: plan.take_encoded(), sources: Vec::new() };
    let job = Job {
        principal: PrincipalId::ANONYMOUS,
        rights: Rights::anonymous(),
        now: 0,
        mark: 1,
        keys: Vec::new(),
        requests: vec![request],
    };
    let stored = state.clone().map(|(value, deadline)| Entry {
        version: 1,
        deadline,
        value: value.into(),
        collection: None,
    });
    let effects = script::run(job, Purpose::Staging, lua, &mut |_| Some(stored.clone())).unwrap();

    let (mut results, mut state) = (Vec::new(), state.clone());
    for step in decoded(&effects[0].steps) {
        match step.action {
            Action::Answer(_, encoded) => results = encoded.to_vec(),
            Action::Store(value, deadline) => {
                state = value.map(|it| (Bytes::copy_from_slice(it), deadline))
            }
            Action::Remove => state = None,
            _ => {}
        }
    }
    (results, state)
}

fn new_plan() -> Plan {
    let mut plan = Plan::default();
    plan.reset(CONTEXT);
    plan
}

fn by_lua(lua: &mut Lua<'_>, args: &[&[u8]], state: &State) -> (Outcome, State) {
    let words = [&[&b"EVAL"[..], b"", b"1", b"key"], args].concat();
    let mut plan = new_plan();
    let Ok(Command::Eval(eval)) = Spec::of(&words).unwrap().parse(&words, &mut plan) else {
        panic!("it is a script")
    };
    eval.plan(&words, lua.script.digest(), Protocol::Resp2, &mut plan).unwrap();

    let (_, state) = run_plan(lua, plan, state);
    (lua.outcome.take().unwrap(), state)
}

fn by_shortcut(
    lua: &mut Lua<'_>,
    shortcut: &Shortcut,
    args: &[&[u8]],
    state: &State,
) -> Option<(Outcome, State)> {
    let mut plan = new_plan();
    let limit = shortcut.plan(b"key", args, &mut plan)?;
    let (results, state) = run_plan(lua, plan, state);
    Some((Outcome::Finished(shortcut.reply(limit, &mut Reader::new(&results))), state))
}

/// Runs a script both ways on random inputs, and compares the replies and the key. Returns the
/// number of comparisons.
fn compare(sandbox: &mut Sandbox, source: &str, inputs: usize, random: &mut Random) -> usize {
    let script = script(source);
    let Some(shortcut) = script.shortcut() else { return 0 };
    let lua = &mut Lua { sandbox, script: &script, outcome: None };
    let mut compare = || {
        let args = Vec::from_iter(
            (0..pick(random, [0, 1, 2, 2, 2, 3])).map(|_| pick(random, TEXTS).as_bytes()),
        );
        let state = (random.below(4) > 0)
            .then(|| (pick(random, TEXTS).into(), pick(random, [NEVER, 700 * MILLISECOND])));
        let found = by_shortcut(lua, shortcut, &args, &state)?;
        assert_eq!(found, by_lua(lua, &args, &state), "{source:?} with {args:?} on {state:?}");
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
