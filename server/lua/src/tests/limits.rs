//! Tests of scripts that would never end, or would exhaust the heap or the stack.

use std::time::Instant;

use super::*;

/// Lua code that builds `sparse`, a table with few entries whose length is 2^29.
const SPARSE: &str =
    "local source = 'return {' for i = 29, 0, -1 do source = source .. '[' .. 2^i .. ']=1,' end
    local sparse = loadstring(source .. '}')() assert(#sparse == 2^29) ";

/// Checks that each script is aborted promptly, and that the sandbox works afterwards.
fn assert_aborted(limits: Limits, reason: &str, sources: &[&str]) {
    let mut sandbox = Sandbox::new(limits).unwrap();
    for source in sources {
        let started = Instant::now();
        let outcome = run(&mut sandbox, source);
        let Outcome::Aborted(Reply::Error(text)) = &outcome else {
            panic!("{source:.200}: {outcome:?}")
        };
        assert!(String::from_utf8_lossy(text).contains(reason), "{source:.200}: {text:?}");
        assert!(started.elapsed() < limits.time + Duration::from_secs(5), "{source:.200}");
        // Retry, because on a busy host even a trivial script can exceed a short time limit.
        assert!(
            (0..20).any(|_| run(&mut sandbox, "return 1") == Outcome::Finished(Reply::Integer(1)))
        );
    }
}

fn assert_times_out(sources: &[&str]) {
    let limits = Limits { time: Duration::from_millis(50), memory_bytes: 1 << 30 };
    assert_aborted(limits, "time limit of 50 ms", sources);
}

#[test]
fn the_time_limit_cannot_be_caught() {
    let spinning = [
        "spin()",
        "while true do pcall(spin) end",
        "pcall(spin) return 1",
        "while true do xpcall(spin, spin) end",
        "while true do xpcall(error, spin) end",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do pcall(coroutine.wrap(spin)) end",
        "local function fork() for i = 1, 2 do coroutine.resume(coroutine.create(fork)) end end fork()",
        "local function fork() pcall(fork) pcall(fork) end fork()",
        "while true do load(spin) end",
        "while true do redis.pcall('x') end",
        "string.gsub('a', '.', spin)",
        "table.sort({1, 2}, spin)",
    ]
    .map(|source| format!("local function spin() while true do end end {source}"));
    assert_times_out(&spinning.each_ref().map(String::as_str));
}

#[test]
fn the_time_limit_holds_inside_library_functions() {
    assert_times_out(&[
        "string.find(('a'):rep(100), ('a*'):rep(20) .. 'b')",
        "string.match(('a'):rep(100), ('a-'):rep(20) .. 'b')",
        "string.gmatch(('a'):rep(50), ('a?'):rep(50) .. 'b')()",
        "string.gsub(('('):rep(1e6), '%b()', '')",
        "string.gsub(('a'):rep(1e6), '', ('%0'):rep(1e6))",
        "string.find(('a'):rep(1e6), '[' .. ('b'):rep(1e6) .. ']')",
        "table.insert({}, -2^31 + 2, 1)",
        &format!("{SPARSE} table.insert(sparse, 1, 1)"),
        &format!("{SPARSE} table.remove(sparse, 1)"),
        &format!("{SPARSE} table.foreachi(sparse, math.randomseed)"),
        &format!("{SPARSE} table.sort(sparse, rawequal)"),
        "local t = {} t[1], t[2], t[3], t[4], t[5] = t, t, t, t, t cmsgpack.pack(t)",
        "local t = {} for i = 1, 99 do t = {t, t} end cjson.encode(t)",
        "local t = {} for i = 1, 99 do t = {t, t} end return t",
    ]);
}

#[test]
fn the_time_limit_holds_in_the_parser() {
    let chain = format!("local a return {}a", "a or ".repeat(60_000));
    assert_times_out(&[&chain, "loadstring('local a return ' .. ('a or '):rep(6e4) .. 'a')"]);
}

#[test]
fn the_memory_limit_cannot_be_caught_and_covers_rust() {
    let limits = Limits { time: Duration::from_secs(120), memory_bytes: 1 << 20 };
    let sources = [
        "grow()",
        "pcall(grow)",
        "xpcall(grow, function() end)",
        "coroutine.resume(coroutine.create(grow))",
        "local t = {} while true do t = {t} end",
        "local t = {} while true do t = {t, redis.call('x'), pcall(cjson.decode, '[') } end",
        "pcall(string.rep, 'abc', 2^62)",
        "big:gsub('.', big)",
        "table.concat(many)",
        "cjson.encode(many)",
        "cmsgpack.pack(many)",
        "cjson.decode('[' .. ('[],'):rep(1e5) .. '1]')",
        "loadstring(('x={};'):rep(1e5))",
        "struct.pack(('s'):rep(#many), unpack(many))",
        "redis.pcall(unpack(many))",
        "while true do redis.call('set', 'key', big) end",
        "return many",
        "local t = {} t[1], t[2] = t, t return t",
    ]
    .map(|source| {
        format!(
            "local big, many = ('x'):rep(1e4), {{}} for i = 1, 1000 do many[i] = big end
            local function grow() local s = big while true do s = s .. s end end {source}"
        )
    });
    assert_aborted(limits, "memory limit", &sources.each_ref().map(String::as_str));
}

#[test]
fn an_allocation_can_fail_at_any_point_of_a_run() {
    let source = "local t = cjson.decode('{\"a\":[1,\"x\"]}') pcall(bit.band, {}) redis.call('x', 1)
        for word in ('a b'):gmatch('%w') do t[word] = coroutine.wrap(function() return word end)() end
        return {loadstring('return 1')(), cmsgpack.unpack(cmsgpack.pack(t.b))}";
    let mut finished = Vec::new();
    for memory_bytes in (0..16_000).step_by(53) {
        let mut sandbox =
            Sandbox::new(Limits { memory_bytes, time: Duration::from_secs(120) }).unwrap();
        finished.push(
            run(&mut sandbox, source)
                == Outcome::Finished(Reply::Array(vec![Reply::Integer(1), Reply::bulk("b")])),
        );
    }
    assert_eq!((finished.first(), finished.last()), (Some(&false), Some(&true)));
}

#[test]
fn deep_recursion_is_an_ordinary_error() {
    on_worker_stack(|| {
        assert_replies_contain(&[
            ("local function f() return 1 + f() end f()", "stack overflow"),
            ("local function f() ('a'):gsub('.', f) end f()", "stack overflow"),
            ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
            ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
            ("local function f() xpcall(error, error) error() end return xpcall(f, f)", "_"),
            ("return select(2, loadstring(('('):rep(1e4)))", "too many syntax levels"),
            ("string.find(('a'):rep(3e5), ('a?'):rep(3e5))", "pattern too complex"),
            ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e6))", "too many nested"),
            ("local t = {} t.x = t cjson.encode_max_depth(1e9) cjson.encode(t)", "nesting (1001)"),
            ("cmsgpack.unpack(('\\145'):rep(1e6))", "Too many nested"),
            ("local t = {} t[1] = t return t", "*1 *1 -ERR reached lua stack limit"),
            (
                "local t = {} t.x = t
                local function f(n) if n == 0 then cjson.encode(t) end
                    string.format('%s', tostring(setmetatable({}, {__tostring = function() f(n - 1) end}))) end
                f(90)",
                "excessive nesting",
            ),
        ]);
    });
}

#[test]
fn extreme_arguments_do_not_overflow() {
    assert_passes(
        "fails('out of range', unpack, {}, -2^31, 2^31 - 1)
        fails('out of range', unpack, {}, 0, 0/0)
        fails('too many results', unpack, {}, -2^31 + 2, 2^31 - 2)
        fails('out of range', table.insert, {}, 2^32 - 5, 1)
        fails('out of range', table.concat, {}, '', 1, 2^31)
        fails('integral size overflow', struct.pack, 'c99999999999', '')
        fails('too short', struct.unpack, 'b', 'x', 2^63)
        fails('too short', struct.unpack, 'Lc0', ('\\255'):rep(8))
        fails('too many results', struct.unpack, ('b'):rep(9000), ('x'):rep(9000))
        fails('Missing bytes', cmsgpack.unpack, '\\219\\255\\255\\255\\255')
        fails('Missing bytes', cmsgpack.unpack, '\\221\\255\\255\\255\\255')
        fails('too many return values', cmsgpack.unpack, ('\\1'):rep(9000))
        assert(not pcall(cmsgpack.unpack, ('\\144'):rep(9000)))
        assert(not pcall(cmsgpack.unpack, '\\129\\192\\1'))
        same('', string.rep('', 2^53))
        same('0000FFFF', bit.tohex(65535, -2^31))
        same('1 1', ('a'):find('a', -2^63))
        local names = {} for i = 1, 150 do names[i] = 'p' .. i end
        local variadic = loadstring('return function(' .. table.concat(names, ',') .. ', ...) return p150, ... end')()
        same('nil', coroutine.wrap(variadic)())",
    );
}
