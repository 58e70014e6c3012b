-- Builds the environment of scripts. It runs once for each Lua state, with the unrestricted globals, which no script can reach.
--
-- Scripts see the globals and the libraries through empty proxy tables, because Lua 5.1 has no read-only tables. Every function
-- that bypasses metatables is wrapped or left out. So is every C function that can loop for long without running Lua code, since
-- the time limit is checked by an instruction hook. A local has the name of the function that it holds, for Lua's error messages.

local native = ...
local check, caught, scan = native.check, native.caught, native.scan
local error, getmetatable, next, pairs, pcall, rawget, rawset = error, getmetatable, next, pairs, pcall, rawget, rawset
local select, setmetatable, tonumber, type, unpack, xpcall = select, setmetatable, tonumber, type, unpack, xpcall
local collectgarbage, create, resume, sub = collectgarbage, coroutine.create, coroutine.resume, string.sub
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort

local MAX_INDEX = 2 ^ 31 - 2 -- C code computes with the next index as an int.
local MAX_RESULTS = 8000 -- The size of the stack of a C function.
local LONG_LOOP = 4096 -- The elements that C code may process without a check of the time.

local globals = {}
for _, name in ipairs {
  "_VERSION", "assert", "error", "gcinfo", "getmetatable", "ipairs", "next", "rawequal", "select", "tonumber", "tostring", "type",
} do
  globals[name] = _G[name]
end

local function expect(value, kind, position, name)
  if type(value) ~= kind then
    error("bad argument #" .. position .. " to '" .. name .. "' (" .. kind .. " expected, got " .. type(value) .. ")", 3)
  end
end

-- Read-only tables

local contents = {} -- The table behind each proxy.

local function refuse()
  error("Attempt to modify a readonly table", 2)
end

local function read_only(content, metatable)
  local proxy = setmetatable({}, { __index = content, __newindex = refuse, __metatable = metatable or false })
  contents[proxy] = content
  return proxy
end

local function writable(t)
  if contents[t] then error("Attempt to modify a readonly table", 3) end
  return t
end

function globals.setmetatable(t, ...) return (setmetatable(writable(t), ...)) end
function globals.rawset(t, ...) return (rawset(writable(t), ...)) end
function globals.rawget(t, ...) return (rawget(contents[t] or t, ...)) end

function globals.pairs(t)
  expect(t, "table", 1, "pairs")
  local content = contents[t]
  if content then return function(_, key) return next(content, key) end, t, nil end
  return next, t, nil
end

-- The collector's settings would outlive the run, so the options that change them do nothing.
function globals.collectgarbage(option, size)
  if option == "stop" or option == "restart" or option == "setpause" or option == "setstepmul" then return 0 end
  check()
  return (collectgarbage(option, option == "step" and 0 or size))
end

-- Catching errors. `check` raises an error once a limit is exceeded, so no handler can keep a script running.

local function visible(failure)
  failure = caught(failure)
  check()
  return failure
end

local function after_catch(succeeded, ...)
  if succeeded then return true, ... end
  return false, visible((...))
end

local function after_pcall(succeeded, ...)
  if succeeded then return true, ... end
  local failure = visible((...))
  local text = type(failure) == "table" and rawget(failure, "err")
  return false, type(text) == "string" and text or failure
end

function globals.pcall(...) return after_pcall(pcall(...)) end

function globals.xpcall(body, handler)
  -- Hooks are off while Lua handles an error from the hook, so the script's handler must not run after an abort.
  return after_catch(xpcall(body, function(failure)
    local running, value = pcall(visible, failure)
    if running then return handler(value) end
    return value
  end))
end

-- Each coroutine counts its own instructions, so many short ones would never reach the hook.
function coroutine.resume(...)
  check()
  return after_catch(resume(...))
end

local function after_wrap(succeeded, ...)
  if succeeded then return ... end
  error(visible((...)), 0)
end

function coroutine.wrap(body)
  local thread = create(body)
  return function(...)
    check()
    return after_wrap(resume(thread, ...))
  end
end

function globals.load(reader)
  expect(reader, "function", 1, "load")
  local pieces = {}
  for piece in reader do
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return globals.loadstring(concat(pieces))
end

-- Tables

local function index(value, default)
  if value == nil then value = default end
  local number = tonumber(value)
  if not number then error("bad index (number expected, got " .. type(value) .. ")", 3) end
  if not (number >= -MAX_INDEX and number <= MAX_INDEX) then error("index out of range", 3) end
  return number
end

function globals.unpack(t, first, last)
  expect(t, "table", 1, "unpack")
  if first == nil and last == nil then return unpack(t) end
  first, last = index(first, 1), index(last, #t)
  if last - first >= MAX_RESULTS then error("too many results to unpack", 2) end
  return unpack(t, first, last)
end

function table.concat(t, separator, first, last)
  expect(t, "table", 1, "concat")
  first, last = index(first, 1), index(last, #t)
  if last - first < LONG_LOOP then return (concat(t, separator, first, last)) end
  local parts = {}
  for start = first - first % 1, last, LONG_LOOP do
    check()
    parts[#parts + 1] = concat(t, separator, start, last - start < LONG_LOOP and last or start + LONG_LOOP - 1)
  end
  return (concat(parts, separator))
end

-- The length of a sparse table can be huge, and a position can be negative, so long shifts are made in Lua.
function table.insert(t, ...)
  if type(t) ~= "table" or contents[t] then expect(writable(t), "table", 1, "insert") end
  if select("#", ...) ~= 2 then
    insert(t, ...)
    return
  end
  local position, value = ...
  local length = index(#t)
  position = index(position)
  if length - position < LONG_LOOP then
    insert(t, position, value)
    return
  end
  position = position - position % 1
  for i = length, position, -1 do rawset(t, i + 1, rawget(t, i)) end
  rawset(t, position, value)
end

function table.remove(t, position)
  expect(t, "table", 1, "remove")
  local length = #t
  position = index(position, length)
  if position < 1 or length - position < LONG_LOOP then return remove(t, position) end
  position = position - position % 1
  local value = rawget(t, position)
  for i = position, length - 1 do rawset(t, i, rawget(t, i + 1)) end
  rawset(t, length, nil)
  return value
end

local function ascending(a, b) return a < b end

function table.sort(t, less)
  expect(t, "table", 1, "sort")
  if less ~= nil then expect(less, "function", 2, "sort") end
  -- The C code adds two indexes as ints.
  if #t > MAX_INDEX / 2 then error("array too big", 2) end
  sort(t, less and function(a, b) return less(a, b) end or ascending)
end

function table.foreach(t, visit)
  for key, value in pairs(t) do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function table.foreachi(t, visit)
  for i = 1, #t do
    local result = visit(i, rawget(t, i))
    if result ~= nil then return result end
  end
end

-- Patterns. The matcher is in Rust; the loops that call a script's code are here, so that errors pass through them unchanged.

local function text(value, position, name)
  if type(value) == "number" then return value .. "" end
  expect(value, "string", position, name)
  return value
end

function string.gmatch(subject, pattern)
  subject, pattern = text(subject, 1, "gmatch"), text(pattern, 2, "gmatch")
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end -- It is no anchor here.
  local position = 1
  local function advance(first, last, ...)
    if not first then return end
    position = (last < first and first or last) + 1
    return ...
  end
  return function()
    if position <= #subject + 1 then return advance(scan(subject, pattern, position)) end
  end
end
string.gfind = string.gmatch

local function substitute(replacement, first, last, ...)
  if not first then return end
  if type(replacement) == "table" then return first, last, replacement[(...)] end
  return first, last, (replacement(...))
end

local gsub = string.gsub
function string.gsub(subject, pattern, replacement, limit)
  if type(replacement) ~= "function" and type(replacement) ~= "table" then
    return gsub(subject, pattern, replacement, limit)
  end
  subject, pattern = text(subject, 1, "gsub"), text(pattern, 2, "gsub")
  limit = index(limit, #subject + 1)
  if limit > 1 and sub(pattern, 1, 1) == "^" then limit = 1 end
  local parts, count, position, copied = {}, 0, 1, 0
  while count + 1 <= limit and position <= #subject + 1 do
    local first, last, value = substitute(replacement, scan(subject, pattern, position))
    if not first then break end
    if value then
      if type(value) ~= "string" and type(value) ~= "number" then
        error("invalid replacement value (a " .. type(value) .. ")", 2)
      end
      parts[#parts + 1] = sub(subject, copied + 1, first - 1) .. value
      copied = last
    end
    count, position = count + 1, (last < first and first or last) + 1
  end
  parts[#parts + 1] = sub(subject, copied + 1)
  return concat(parts), count
end

-- The environment

local redis = redis
for _, name in ipairs { "bit", "cjson", "cmsgpack", "coroutine", "math", "redis", "string", "struct", "table" } do
  globals[name] = read_only(_G[name])
end
globals.server = globals.redis
getmetatable("").__metatable = read_only { __index = globals.string }

local function undefined(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end
setmetatable(globals, { __index = undefined })
globals._G = read_only(globals, read_only { __index = undefined })

local locate = native.locate
local function run(script, keys, args, call, protected_call)
  globals.KEYS, globals.ARGV, redis.call, redis.pcall = keys, args, call, protected_call
  local succeeded, result = xpcall(script, locate)
  globals.KEYS, globals.ARGV = false, false
  return succeeded, result
end

return run, globals, globals._G
