//! Tests that compare the library functions with Lua's built-in ones, or with known encodings.

use super::*;

/// Runs a script in the sandbox and in an unmodified Lua, and asserts that both return the same
/// lines.
fn assert_same_as_lua(source: &str) {
    let source = format!(
        "local lines, seed = {{}}, 1
        local function random(n) seed = seed * 16807 % 2147483647 return seed % n + 1 end
        local function note(label, ok, ...)
            local values = {{label, tostring(ok)}}
            for i = 1, ok and select('#', ...) or 0 do values[#values + 1] = tostring((select(i, ...))) end
            lines[#lines + 1] = table.concat(values, ' | ')
        end
        {source} return lines"
    );
    let expected: Vec<String> = mlua::Lua::new().load(&source).eval().unwrap();
    let outcome = run(&mut sandbox(), &source);
    let Outcome::Finished(Reply::Array(lines)) = outcome else { panic!("{outcome:?}") };
    assert_eq!(lines.len(), expected.len());
    for (line, expected) in lines.into_iter().zip(expected) {
        assert_eq!(line, Reply::bulk(expected));
    }
}

#[test]
fn random_patterns_match_as_in_lua() {
    assert_same_as_lua(
        "local items = {'a', 'b', '.', '%a', '%D', '%s', '%z', '%', '*', '+', '-', '?', '^', '$', '(', ')', '()', '(.-)',
            '(a*)', '[', ']', '[ab]', '[^a]', '[a-c]', '[]-]', '[%d%]]', '%b()', '%f[%w]', '%1', '%0', '\\0'}
        local letters = {'a', 'a', 'b', 'c', '1', ' ', '(', ')', ']', '-', '^', '\\0'}
        local function pick(from, most) local s = '' for _ = 2, random(most) do s = s .. from[random(#from)] end return s end
        local function all(s, p) local found = '' for a, b in s:gmatch(p) do found = found .. a .. ',' .. tostring(b) end return found end
        for _ = 1, 4000 do
            local s, p = pick(letters, 9), pick(items, 6)
            local label = s .. ' ~ ' .. p
            note(label, pcall(string.find, s, p, random(12) - 4, random(9) == 1))
            note(label, pcall(string.match, s, p))
            note(label, pcall(all, s, p))
            note(label, pcall(string.gsub, s, p, pick({'x', '%0', '%1', '%2', '%%'}, 4)))
            -- With a table, Lua overlooks an unfinished capture after the first one. The sandbox reports it.
            if pcall(string.gsub, s, p, type) then
                note(label, pcall(string.gsub, s, p, {a = 1, b = false, [''] = 'e', 'first'}, random(5) - 1))
            end
            note(label, pcall(string.gsub, s, p, function(a, b) return b or a .. a end))
        end",
    );
}

#[test]
fn wrapped_table_functions_behave_as_in_lua() {
    assert_same_as_lua(
        "for _, length in ipairs {0, 3, 4096, 4097, 8192, 9000} do
            local t = {} for i = 1, length do table.insert(t, random(1000)) end
            for _, position in ipairs {1, 2, length, length + 1} do
                note('insert', pcall(table.insert, t, position, 7))
                note('concat', pcall(table.concat, t, ',', position))
                note('remove', pcall(table.remove, t, position))
            end
            note('remove', pcall(table.remove, t))
            table.sort(t) note('sort', pcall(table.concat, t))
            table.sort(t, function(a, b) return a > b end) note('sort', pcall(unpack, t, 0, 5))
            note('foreachi', true, (table.foreachi(t, function(i, v) if v < 500 then return i end end)))
            note('rep', pcall(string.rep, 'abc', length))
        end
        local step = coroutine.wrap(function(a) return coroutine.yield(a, nil) end)
        for i = 1, 3 do note('wrap', pcall(step, i)) end",
    );
}

#[test]
fn cjson_encodes_and_decodes() {
    assert_passes(
        r#"same([=[[1,0.33333333333333,1e+15,"a\/\"\n\u0001",{},null,false,{"2.5":1}]]=],
            cjson.encode({1, 1/3, 1e15, 'a/"\n\1', {}, cjson.null, false, {[2.5] = 1}}))
        same('[1,null,3]', cjson.encode({1, nil, 3}))
        same('\255', cjson.decode(cjson.encode('\255')))
        same('0 -5000 0.0003 0', unpack(cjson.decode(' [0.0, -5e3, 0.3e-3, 0e10] ')))
        same('é😀\t', cjson.decode([["\u00e9\ud83d\ude00\t"]]))
        assert(cjson.decode('{"a": {"b": null}, "c": []}').a.b == cjson.null)
        fails('Expected value but found T_END at character 1', cjson.decode, '')
        fails('Expected value but found T_ARR_END at character 4', cjson.decode, '[1,]')
        fails('Expected object key string', cjson.decode, '{"a":1,}')
        fails('Expected the end', cjson.decode, '1 2')
        fails('invalid unicode escape', cjson.decode, [["\ud83d"]])
        fails('unexpected end of string', cjson.decode, '"a\\')
        fails('Cannot serialise function: type not supported', cjson.encode, type)
        fails('table key must be a number or string', cjson.encode, {[true] = 1})
        fails('excessively sparse', cjson.encode, {[100] = 1})
        fails('must not be NaN or Inf', cjson.encode, 1/0)
        cjson.encode_sparse_array(true) cjson.encode_invalid_numbers(true)
        same('{"100":inf}', cjson.encode({[100] = 1/0}))
        cjson.decode_max_depth(1)
        fails('too many nested', cjson.decode, '[[]]')"#,
    );
}

const HEX: &str = "local function hex(s) return (s:gsub('.', function(c) return bit.tohex(c:byte(), 2) end)) end ";

#[test]
fn cmsgpack_packs_and_unpacks() {
    assert_passes(&format!(
        "{HEX} for value, expected in pairs {{[0.1] = 'cb3fb999999999999a', [0.5] = 'ca3f000000', [127] = '7f', [128] = 'cc80',
            [65536] = 'ce00010000', [-32] = 'e0', [-128] = 'd080', [-129] = 'd1ff7f', [-2^40] = 'd3ffffff0000000000',
            [true] = 'c3', a = 'a161'}} do
            same(expected, hex(cmsgpack.pack(value)))
            assert(cmsgpack.unpack(cmsgpack.pack(value)) == value)
        end
        same('92019081a161c2c0', hex(cmsgpack.pack({{1, {{}}}}, {{a = false}}, nil)))
        for _, length in ipairs {{15, 16, 31, 32, 255, 256, 65536}} do
            local list, map = {{}}, {{}} for i = 1, length do list[i], map[-i] = i, i end
            local a, b, c = cmsgpack.unpack(cmsgpack.pack(list, map, ('x'):rep(length)))
            assert(#a == length and b[-length] == length and #c == length)
        end
        local cycle = {{}} cycle[1] = cycle
        same(('91'):rep(16) .. 'c0', hex(cmsgpack.pack(cycle)))
        same('2 2', cmsgpack.unpack_one('\\1\\2\\3', 1))
        same('-1 2 3', cmsgpack.unpack_limit('\\1\\2\\3', 5, 1))
        fails('Bad data format', cmsgpack.unpack, '\\193')"
    ));
}

#[test]
fn struct_packs_and_unpacks() {
    assert_passes(&format!(
        "{HEX} same('0001feffff6100', hex(struct.pack('>H<i3s', 1, -2, 'a')))
        same('01000000020000003ff8000000000000', hex(struct.pack('!4bi>d', 1, 2, 1.5)))
        same('-2 65535 0.5 abc z 16', struct.unpack('>hH<fBc0sx', struct.pack('>hH<fBc0sx', -2, -1, 0.5, 3, 'abc', 'z')))
        same('16', struct.size('!bd'))
        fails('invalid format option', struct.pack, 'q', 1)
        fails('too short', struct.unpack, 'i', 'abc')"
    ));
}

#[test]
fn bit_operates_on_32_bits() {
    assert_passes(
        "same('-1 1 7 3 -1', bit.tobit(2^32 - 1), bit.band(3, 5), bit.bor(1, 2, '4'), bit.bxor(1, 2), bit.bnot(0))
        same('2 15 -1 3', bit.lshift(1, 33), bit.rshift(-1, 28), bit.arshift(-1, 28), bit.rol(2^31 + 1, 1))
        same('78563412 FF', bit.tohex(bit.bswap(0x12345678)), bit.tohex(-1, -2))",
    );
}

#[test]
fn random_numbers_follow_the_seed_or_else_the_run() {
    assert_passes(
        "math.randomseed(0) same('0.17082803611217 75 5', math.random(), math.random(100), math.random(5, 5))",
    );
    let mut sandbox = sandbox();
    let mut draw = || run(&mut sandbox, "return math.random(1e9)");
    assert_ne!(draw(), draw());
}
