-- Builds what a script can reach, and returns the function that runs one.
--
-- A script sees only the names in `visible`, and its own copy of each library. So it reaches no file,
-- process or network, loads no code, and leaves nothing behind for the next script.

local send_command, check_pattern, sha1hex, next_random, json = ...

-- The limits of a script are checked between instructions and calls. The functions below could run
-- for minutes within one call, so they get limits of their own.

-- More elements do not fit into the memory of a script, but a sparse table can have any length.
local INDEX_MAX = 2 ^ 20

local function check_index(index)
  if index ~= nil and not (math.abs(index) <= INDEX_MAX) then
    error("an index or a length is out of range", 3)
  end
end

local find, match, gmatch, gsub, rep = string.find, string.match, string.gmatch, string.gsub, string.rep
local insert, remove, sort = table.insert, table.remove, table.sort

function string.find(text, pattern, start, is_plain)
  check_pattern(text, pattern, is_plain)
  return find(text, pattern, start, is_plain)
end

function string.match(text, pattern, start)
  check_pattern(text, pattern)
  return match(text, pattern, start)
end

function string.gmatch(text, pattern)
  -- Here `^` is an ordinary character.
  check_pattern(text, (gsub(pattern, "^%^", "%%^")))
  return gmatch(text, pattern)
end

function string.gsub(text, pattern, replacement, count)
  check_pattern(text, pattern)
  if type(replacement) == "string" then
    -- Each match reads the whole replacement.
    check_pattern(text, replacement, true)
  end
  return gsub(text, pattern, replacement, count)
end

function string.rep(text, count)
  if text == "" then
    return ""
  end
  return rep(text, count)
end

function table.insert(list, ...)
  check_index(#list)
  if select("#", ...) > 1 then
    check_index((...))
  end
  return insert(list, ...)
end

function table.remove(list, position)
  check_index(#list)
  return remove(list, position)
end

local function is_less(left, right)
  return left < right
end

function table.sort(list, order)
  return sort(list, order or is_less)
end

local function checked_unpack(list, first, last)
  check_index(first)
  check_index(last or #list)
  return unpack(list, first, last)
end

-- Lua's own `xpcall` would run the handler of a reached limit without any limit.
local function pass_to_handler(handler, has_returned, ...)
  if has_returned then
    return true, ...
  end
  return false, (handler((...)))
end

local function checked_xpcall(work, handler)
  return pass_to_handler(handler, pcall(work))
end

function math.random(first, last)
  if first == nil then
    return next_random()
  end
  if last == nil then
    first, last = 1, first
  end
  first, last = math.modf(first), (math.modf(last))
  if first > last then
    error("bad argument to 'random' (interval is empty)", 2)
  end
  return first + math.floor(next_random() * (last - first + 1))
end

function math.randomseed(seed)
  next_random((math.modf(seed)))
end

string.dump = nil
string.gfind = nil
-- Its `__index` is the library that all scripts share.
getmetatable("").__metatable = false

local redis = { sha1hex = sha1hex, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }

function redis.pcall(...)
  local arguments = { ... }
  local count = select("#", ...)
  if count == 0 then
    return { err = "ERR Please specify at least one argument for this redis lib call" }
  end
  for index = 1, count do
    local kind = type(arguments[index])
    if kind == "number" then
      arguments[index] = string.format("%.17g", arguments[index])
    elseif kind ~= "string" then
      return { err = "ERR Lua redis lib command arguments must be strings or integers" }
    end
  end
  return send_command(arguments)
end

function redis.call(...)
  local reply = redis.pcall(...)
  if type(reply) == "table" and reply.err then
    error(reply)
  end
  return reply
end

function redis.status_reply(text)
  return { ok = text }
end

-- The first word of an error is its code. As in Redis, a single word gets the code ERR.
function redis.error_reply(text)
  text = gsub(text, "^%-", "")
  if not find(text, " ", 1, true) then
    text = "ERR " .. text
  end
  return { err = text }
end

-- A message may contain a session id, so it is dropped.
function redis.log() end

-- Scripts for Redis 3 and 4 call this before they read the clock.
function redis.replicate_commands()
  return true
end

local cjson = { null = json.null }

for _, name in ipairs({ "decode", "encode" }) do
  cjson[name] = function(...)
    if select("#", ...) ~= 1 then
      error("cjson." .. name .. ": expected 1 argument", 2)
    end
    local result, message = json[name](...)
    if result == nil then
      error("cjson." .. name .. ": " .. message, 2)
    end
    return result
  end
end

-- As in Redis, `pcall` gives the error of a command as a string.
local function with_error_as_string(has_returned, ...)
  local raised = ...
  if not has_returned and type(raised) == "table" and type(rawget(raised, "err")) == "string" then
    return false, raised.err
  end
  return has_returned, ...
end

local visible = {
  assert = assert,
  cjson = cjson,
  error = error,
  getmetatable = getmetatable,
  ipairs = ipairs,
  math = math,
  next = next,
  pairs = pairs,
  pcall = function(...)
    return with_error_as_string(pcall(...))
  end,
  rawequal = rawequal,
  rawget = rawget,
  rawset = rawset,
  redis = redis,
  select = select,
  setmetatable = setmetatable,
  string = string,
  table = table,
  tonumber = tonumber,
  tostring = tostring,
  type = type,
  unpack = checked_unpack,
  xpcall = checked_xpcall,
  _VERSION = _VERSION,
}

local function copy_of(library)
  local copy = {}
  for name, value in next, library do
    copy[name] = value
  end
  return copy
end

local rules_for_globals = {
  __index = function(globals, name)
    local value = visible[name]
    if value == nil then
      error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
    end
    if type(value) == "table" then
      value = copy_of(value)
    end
    rawset(globals, name, value)
    return value
  end,
  __newindex = function()
    error("Attempt to modify a readonly table", 2)
  end,
}

-- Returns true and the result, or false and what the script has raised.
return function(script, keys, arguments)
  setfenv(script, setmetatable({ KEYS = keys, ARGV = arguments }, rules_for_globals))
  local has_returned, value = pcall(script)
  return has_returned, value
end
