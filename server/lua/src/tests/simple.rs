//! Differential tests of simple scripts against Lua.

use wire::random::Random;

use super::*;

const LOCKS_AND_LIMITERS: [&str; 5] = [
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0",
    "#!lua\nif server.call(\"get\",KEYS[1])==ARGV[1] then return server.call('del',KEYS[1]);else return 0 end",
    "local owner = redis.call('get', KEYS[1]) -- It is false if the lock is free.
    if not owner or owner ~= ARGV[1] then return 0 end
    local left = redis.call('pttl', KEYS[1])
    if not left then left = 0 elseif left < 0 then return 0 end
    redis.call('pexpire', KEYS[1], ARGV[2] + left)
    return 1",
    "local hits\nhits = redis.call('incrby', KEYS[1], tonumber(ARGV[1]))
    if tonumber(hits) == tonumber(ARGV[1]) then redis.call('expire', KEYS[1], ARGV[2]) end return hits",
    "redis.pcall('set', KEYS[1], 0, 'EX', ARGV[2], 'NX')
    return {redis.call('incr', KEYS[1]), redis.call('pttl', KEYS[1]) == -1, 1000 * ARGV[2]}",
];
const TEXTS: [&str; 14] =
    ["1", "1", "2", "0", "-3", "-0", "+2", "007", "1.5", " 1", "0x10", "", "a", "9007199254740993"];
/// The productions of a block, a statement, an expression, an operator, a constant and a variable.
/// Choosing the first of each ends the recursion.
const GRAMMAR: [(&str, &str); 6] = [
    ("B", "return E|S B|S ; B|S S|S return|return { E , E , E }"),
    (
        "S",
        "V = E|local V = E|local V|redis . call ( 'c' , E )|if E then B end|if E then B elseif E then B else B end",
    ),
    (
        "E",
        "C|C|V|E O E|E O E|( E )|not E|- E|tonumber ( E )|redis . call ( 'c' , E )|server . pcall ( E )",
    ),
    ("O", "or|and|or|and|==|~=|<|<=|>|>=|+|-|*"),
    (
        "C",
        "0|1|2|1|010|94906267|9007199254740992|nil|true|false|'1'|\"a\"|KEYS [ 1 ]|ARGV [ 1 ]|ARGV [ 2 ]|V",
    ),
    ("V", "a|b"),
];
/// Text that is inserted between tokens, to reach the edges of the subset and of Lua's syntax.
const NOISE: &str = "\n|\r|\x0c|\0|--|--x\n|--x\r|--[[\n|]]|;|,|(|)|.|..|=|[|'|\\|e1|x| end | return | local KEYS | local do ";

/// A host that records commands, and gives random replies.
struct Arbitrary(Random, Vec<Vec<Bytes>>);

impl Host for Arbitrary {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        self.1.push(command.to_vec());
        match self.0.below(10) {
            0 => pick(&mut self.0, [Reply::error("ERR no"), Reply::Array(Vec::new())]),
            1 => Reply::Null,
            2 | 3 => Reply::OK,
            4 | 5 => Reply::bulk(pick(&mut self.0, TEXTS)),
            _ => Reply::Integer(pick(&mut self.0, [-1, 0, 1, 1, 2, (1 << 53) + 1])),
        }
    }
}

pub(super) fn pick<T>(random: &mut Random, choices: impl IntoIterator<Item = T>) -> T {
    let mut choices = Vec::from_iter(choices);
    choices.swap_remove(random.below(choices.len() as u64) as usize)
}

pub(super) fn generate(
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
    let choices = if depth == 0 && "BSE".contains(symbol) { 1 } else { usize::MAX };
    for symbol in pick(random, productions.split('|').take(choices)).split(' ') {
        generate(grammar, random, symbol, depth.saturating_sub(1), out);
    }
}

/// Runs a script both ways on the same random input, and compares the results. Returns false if the
/// simple run declines.
fn compare(sandbox: &mut Sandbox, source: &str, seed: u64) -> bool {
    let (script, mut random) = (script(source), Random::new(!seed));
    let Some(program) = script.simple() else { return false };
    assert_eq!(sandbox.compile(&script), Ok(()), "{source:?}");
    let keys = ["key".into()];
    let args = Vec::from_iter((0..random.below(5)).map(|_| pick(&mut random, TEXTS).into()));
    let [mut simple, mut lua] = [(); 2].map(|()| Arbitrary(Random::new(seed), Vec::new()));
    let Some(reply) = program.run(&keys, &args, &mut simple) else { return false };
    let expected = sandbox.run(&script, &keys, &args, Protocol::Resp2, &mut lua);
    assert_eq!((Outcome::Finished(reply), simple.1), (expected, lua.1), "seed {seed}: {source:?}");
    true
}

#[test]
fn the_scripts_of_locks_and_limiters_are_simple() {
    let mut sandbox = sandbox();
    for source in LOCKS_AND_LIMITERS {
        let compared = (0..500).filter(|seed| compare(&mut sandbox, source, *seed)).count();
        assert!(compared > 50, "only {compared} runs of {source}");
    }
}

#[test]
fn generated_scripts_do_what_they_do_in_lua() {
    let mut sandbox = sandbox();
    let compared = (0..30_000).filter(|seed| {
        let mut source = String::from("local a = 1 local b = redis.call('c') ");
        generate(&GRAMMAR, &mut Random::new(seed << 32), "B", 4, &mut source);
        compare(&mut sandbox, &source, *seed)
    });
    assert!(compared.count() > 5_000);
}

#[test]
fn no_simple_script_exceeds_a_limit_of_luas_compiler() {
    let mut sandbox = sandbox();
    for (start, repeated, end) in
        [("return ", "not ", "1"), ("", "local a ", ""), ("redis.call(", "1,", "1)")]
    {
        let sources = (0..300).map(|count| [start, &repeated.repeat(count), end].concat());
        let longest = sources.rev().find(|it| script(it).simple().is_some()).unwrap();
        assert_eq!(sandbox.compile(&script(&longest)), Ok(()));
    }
}
