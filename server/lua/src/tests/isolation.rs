//! Tests that a script cannot escape the sandbox, or leave state behind for a later script.

use super::*;

#[test]
fn only_the_listed_globals_exist() {
    let source = "local names = {} for name in pairs(_G) do names[#names + 1] = name end
        table.sort(names) return table.concat(names, ' ')";
    let expected = "ARGV KEYS _G _VERSION assert bit cjson cmsgpack collectgarbage coroutine error \
        gcinfo getmetatable ipairs load loadstring math next pairs pcall rawequal rawget rawset redis \
        select server setmetatable string struct table tonumber tostring type unpack xpcall";
    assert_eq!(run(&mut sandbox(), source), Outcome::Finished(Reply::bulk(expected)));
    assert_replies_contain(&[(
        "return loadstring('return os')()",
        "nonexistent global variable 'os'",
    )]);
}

#[test]
fn shared_tables_are_read_only() {
    let attempts = [
        "redis = 1",
        "_G.x = 1",
        "redis.call = 1",
        "cjson.encode = 1",
        "string.x = 1",
        "rawset(_G, 'x', 1)",
        "rawset(math, 'pi', 3)",
        "rawget(_G, 'bit').x = 1",
        "table.insert(table, 1)",
        "table.insert(_G, 1, 1)",
        "setmetatable(_G, {})",
        "setmetatable(string, nil)",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.len = 1",
        "select(2, pairs(math)).pi = 3",
        "loadstring('x = 1')()",
        "coroutine.wrap(function() x = 1 end)()",
    ];
    assert_replies_contain(&attempts.map(|source| (source, "Attempt to modify a readonly table")));
}

#[test]
fn bytecode_is_refused_on_every_route() {
    assert_passes(
        "local code = string.dump(function() end)
        same('nil loadstring:1: bytecode is not allowed', loadstring(code))
        same('nil loadstring:1: bytecode is not allowed', load(code:gmatch('.')))
        same('3', load(('return 1 + 2'):gmatch('.'))())",
    );
    assert_replies_contain(&[("\x1bLuaQ", "user_script:1: bytecode is not allowed")]);
}

#[test]
fn settings_last_for_one_run() {
    let probe = "return {true, cjson.encode({{1/3}}), math.random(1e9), #KEYS}";
    let after = |source| {
        let mut sandbox = sandbox();
        assert_eq!(shown(run(&mut sandbox, source)), "_");
        run(&mut sandbox, probe)
    };
    let changes = "redis.setresp(3) cjson.encode_max_depth(1) cjson.encode_number_precision(2)
        math.randomseed(7) KEYS[2] = 'x'";
    assert_eq!(after(changes), after(""));
}

#[test]
fn a_script_cannot_stop_the_collector() {
    let mut sandbox = sandbox();
    let source = "collectgarbage('stop') collectgarbage('setpause', 1e9)
        for i = 1, 200 do local garbage = ('x'):rep(2^20 + i) end return 1";
    assert_eq!(shown(run(&mut sandbox, source)), ":1");
}

#[test]
fn garbage_and_cached_scripts_do_not_accumulate() {
    let mut sandbox = sandbox();
    for number in 0..2000 {
        let source = format!("return #'{number:8000}'");
        assert_eq!(shown(run(&mut sandbox, &source)), ":8000");
    }
    run(&mut sandbox, "local large = ('x'):rep(3e7)");
    assert_eq!(shown(run(&mut sandbox, "return collectgarbage('count') < 8000")), ":1");
}
