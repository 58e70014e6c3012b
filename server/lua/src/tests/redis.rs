//! Tests of value conversions, errors and the `redis` table in scripts.

use super::*;

#[test]
fn results_become_replies() {
    let mut sandbox = sandbox();
    for (source, expected) in [
        ("return", "_"),
        ("return {100.9, -1.5, 'x', true, false, nil, 7}", "*5 :100 :-1 $1 x :1 _"),
        ("return {KEYS[1], ARGV[2], #ARGV} -- comment", "*3 $3 key $1 b :2"),
        ("return {{ok = 'a\\r\\nb'}, {err = 'MY fault'}}", "*2 +a  b -MY fault"),
        ("return {{double = 1.5}, {big_number = '12'}}", "*2 ,1.5 (12"),
        ("return {{map = {a = 1}}, {set = {b = true}}}", "*2 %1 $1 a :1 ~1 $1 b"),
        ("return {verbatim_string = {format = 'md', string = 'x'}}", "=5 md :x"),
        ("redis.setresp(3) return {true, false}", "*2 #t #f"),
        ("return setmetatable({}, {__index = function() error('called') end})", "*0"),
        ("return _G", "*0"),
        ("return {redis.error_reply('word'), redis.error_reply('-MY x')}", "*2 -ERR word -MY x"),
        ("return server.status_reply('fine')", "+fine"),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "*2 $5 7.2.4 :459268"),
        (
            "redis.log(redis.LOG_NOTICE, 'x') redis.set_repl(redis.REPL_ALL) return redis.replicate_commands()",
            ":1",
        ),
    ] {
        assert_eq!(shown(run(&mut sandbox, source)), expected, "{source}");
    }
}

#[test]
fn replies_are_converted_by_the_protocol_that_the_script_chose() {
    let mut sandbox = sandbox();
    for (reply, resp2, resp3) in [
        (Reply::Null, "false", "null"),
        (Reply::OK, r#"{"ok":"OK"}"#, r#"{"ok":"OK"}"#),
        (Reply::error("MY x"), r#"{"err":"MY x"}"#, r#"{"err":"MY x"}"#),
        (Reply::Array(vec![Reply::Integer(1), Reply::bulk("x")]), r#"[1,"x"]"#, r#"[1,"x"]"#),
        (
            Reply::Map(vec![(Reply::bulk("k"), Reply::Integer(1))]),
            r#"["k",1]"#,
            r#"{"map":{"k":1}}"#,
        ),
        (Reply::Set(vec![Reply::bulk("k")]), r#"["k"]"#, r#"{"set":{"k":true}}"#),
        (Reply::Double(1.5), r#""1.5""#, r#"{"double":1.5}"#),
        (Reply::Boolean(true), "1", "true"),
        (Reply::BigNumber("12".into()), r#""12""#, r#"{"big_number":"12"}"#),
    ] {
        for (version, expected) in [(2, resp2), (3, resp3)] {
            let source = format!("redis.setresp({version}) return cjson.encode(redis.pcall('x'))");
            let outcome = run_with(&mut sandbox, &source, &mut Recorder::new(reply.clone()));
            assert_eq!(outcome, Outcome::Finished(Reply::bulk(expected)));
        }
    }
}

#[test]
fn numbers_become_arguments_in_their_shortest_form() {
    let mut host = Recorder::new(Reply::OK);
    let source = "redis.call('x', 2^53 - 1, -3, -tonumber('0'), 19.99, 1e17, 2^-20, -1/0)";
    run_with(&mut sandbox(), source, &mut host);
    let expected = "x 9007199254740991 -3 0 19.99 100000000000000000 9.5367431640625e-7 -inf";
    assert_eq!(host.commands, [expected.split(' ').map(Bytes::from).collect::<Vec<_>>()]);
}

#[test]
fn a_command_takes_thousands_of_arguments_and_never_panics_on_more() {
    let mut sandbox = sandbox();
    let mut count = |item: &str, count: usize| {
        let source = format!(
            "local a = {{}} for i = 1, {count} do a[i] = {item} end return redis.call('x', 'y', unpack(a))"
        );
        let mut host = Recorder::new(Reply::Array(vec![Reply::OK]));
        let reply = shown(run_with(&mut sandbox, &source, &mut host));
        assert!(reply == "*1 +OK" || reply.starts_with("-ERR"), "{reply}");
        host.commands.first().map(Vec::len)
    };
    assert_eq!(count("i", 7999), Some(8001));
    assert_eq!(count("'s' .. i", 7900), Some(7902));
    for length in 7950..8002 {
        count("'s'", length);
    }
}

#[test]
fn an_error_names_the_script_and_the_line() {
    let mut sandbox = sandbox();
    let mut host = Recorder::new(Reply::error("WRONGTYPE no"));
    for (source, text, line) in [
        ("\nreturn redis.call('x')", "WRONGTYPE no", 2),
        ("#!lua\n\nerror('boom')", "ERR user_script:3: boom", 3),
        ("error({err = 'MY x'})", "MY x", 1),
        ("error({})", "ERR unknown error", 1),
        ("error()", "ERR nil", 1),
        (
            "return a",
            "ERR user_script:1: Script attempted to access nonexistent global variable 'a'",
            1,
        ),
        ("a = 1", "ERR user_script:1: Attempt to modify a readonly table", 1),
        ("redis.call()", "ERR Please specify at least one argument for this redis lib call", 1),
        (
            "redis.call('x', {})",
            "ERR Lua redis lib command arguments must be strings or integers",
            1,
        ),
        ("redis.sha1hex()", "ERR wrong number of arguments", 1),
        ("redis.setresp(4)", "ERR RESP version must be 2 or 3.", 1),
        (
            "string.rep()",
            "ERR user_script:1: bad argument #1 to 'rep' (string expected, got no value)",
            1,
        ),
        ("table.concat({{}})", "ERR invalid value (table) at index 1 in table for 'concat'", 1),
    ] {
        let expected = format!("-{text} script: {}, on @user_script:{line}.", script(source).sha());
        assert_eq!(shown(run_with(&mut sandbox, source, &mut host)), expected);
    }
}

#[test]
fn a_script_catches_the_errors_that_redis_raises() {
    let source = "local function call() redis.call('x') end
        return {select(2, pcall(call)), select(2, xpcall(call, function(e) return e.err end)),
            select(2, coroutine.resume(coroutine.create(call))).err, select(2, pcall(coroutine.wrap(call))),
            select(2, pcall(string.gsub, 'a', '.', call)), type(select(2, pcall(cjson.decode, '')))}";
    let outcome = run_with(&mut sandbox(), source, &mut Recorder::new(Reply::error("MY x")));
    assert_eq!(shown(outcome), format!("*6 {}$6 string", "$4 MY x ".repeat(5)));
}

#[test]
fn compiling_reports_syntax_and_shebang_errors() {
    let mut sandbox = sandbox();
    for (source, expected) in [
        (
            "return +",
            "Error compiling script (new function): user_script:1: unexpected symbol near '+'",
        ),
        ("#!lua", "Invalid script shebang"),
        ("#!js\n", "Unexpected engine in script shebang: #!js"),
        ("#!lua name=x\n", "Unknown lua shebang option: name=x"),
        ("#!lua flags=allow-oom,x\n", "Unexpected flag in script shebang: x"),
    ] {
        let error = Reply::error(format!("ERR {expected}"));
        assert_eq!(sandbox.compile(&script(source)), Err(error.clone()));
        assert_eq!(run(&mut sandbox, source), Outcome::Finished(error));
    }
    assert_eq!(sandbox.compile(&script("#!lua flags=\nerror('not run')")), Ok(()));
    assert!(script("#!lua flags=allow-stale,no-writes\nreturn 1").is_read_only());
    assert!(!script("#!lua\nreturn 1").is_read_only());
    assert_eq!(script("return 1+1").sha(), "a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9");
}
