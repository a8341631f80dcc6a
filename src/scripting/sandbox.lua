-- Creates the globals of scripts. `engine.rs` runs this file once per Lua state. Lua 5.1 has no
-- read-only tables. So scripts never get a shared table itself, but an empty table in front of it.
-- The empty table refuses changes and reads from the shared table. Parameters: the functions
-- written in Rust, and the tables of the libraries.
local native, libraries = ...

-- Lua's own globals are emptied first, so anything not kept by name below becomes garbage. That
-- includes `getfenv`, `setfenv` and `newproxy` (CVE-2025-46818).
local lua, own_globals = {}, _G
for name, value in next, own_globals do lua[name] = value end
for name in lua.next, lua do own_globals[name] = nil end

local error, type, next, setmetatable = lua.error, lua.type, lua.next, lua.setmetatable
local concat = lua.table.concat

-- A function gets its globals from the function that creates it. So no function is created before
-- this switch to the globals of scripts. A script without an assignment to a global gets `globals`
-- in place of `front` (`bytecode.rs`). No function shows it that table as a value.
local globals, access = {}, {}
local front = setmetatable({}, access)
lua.setfenv(1, front)
lua.setfenv(0, front)

-- For each empty table, the shared table behind it. The metatable of the empty table keeps the
-- shared table alive.
local behind = setmetatable({ [front] = globals }, { __mode = 'kv' })

local function refuse() error('Attempt to modify a readonly table', 2) end

local function seal(shown)
  local sealed = setmetatable({}, { __index = shown, __newindex = refuse, __metatable = false })
  behind[sealed] = shown
  return sealed
end

local absent = {
  __index = function(_, name)
    if type(name) ~= 'string' and type(name) ~= 'number' then
      error('Second argument to luaProtectedTableError must be a string or number', 2)
    end
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
}

setmetatable(globals, absent)
access.__index, access.__newindex, access.__metatable = globals, refuse, seal({})
globals._G = front

for _, name in next, { 'tostring', 'assert', 'tonumber', 'rawequal', 'type', 'select', 'gcinfo',
    'ipairs', '_VERSION', 'error' } do
  globals[name] = lua[name]
end
for _, name in next, { 'setmetatable', 'rawset' } do
  globals[name] = native.changes(lua[name], behind)
end
for _, name in next, { 'rawget', 'next' } do
  globals[name] = native.looks(lua[name], behind)
end
for _, name in next, { 'getmetatable', 'collectgarbage' } do
  globals[name] = native[name](lua[name], behind)
end
for _, name in next, { 'loadstring', 'pcall', 'xpcall', 'unpack' } do
  globals[name] = native[name]()
end
globals.pairs = native.pairs(next, behind, globals.next)

local loadstring = globals.loadstring
globals.load = native.load(function(read, name)
  local pieces = {}
  while true do
    local piece = read()
    if piece == nil or piece == '' then break end
    if type(piece) ~= 'string' then return nil, 'reader function must return a string' end
    pieces[#pieces + 1] = piece
  end
  return loadstring(concat(pieces), name or '=(load)')
end)

local string, table, coroutine, math = lua.string, lua.table, lua.coroutine, lua.math
for _, name in next, { 'find', 'match', 'gmatch', 'gsub', 'rep' } do
  string[name] = native[name]()
end
string.gfind = string.gmatch
table.insert, table.remove = native.insert(nil, behind), native.remove(nil, behind)
table.sort, table.setn = native.sort(table.sort, behind), native.changes(table.setn, behind)
table.foreach, table.foreachi = native.calls_back(table.foreach), native.calls_back(table.foreachi)
table.concat, table.maxn = native.works(table.concat), native.works(table.maxn)
coroutine.create = native.starts_coroutine(coroutine.create)
coroutine.wrap = native.starts_coroutine(coroutine.wrap)
math.random, math.randomseed = native.random, native.randomseed

libraries.string, libraries.table, libraries.coroutine, libraries.math =
  string, table, coroutine, math
for name, library in next, libraries do
  globals[name] = seal(library)
end
globals.server = globals.redis
lua.getmetatable('').__metatable = seal({ __index = globals.string })

-- While a library is loaded, its only global is the table that registers functions, with both its
-- names. Without an argument, the globals of scripts apply again.
local function set_loading(redis)
  local sealed = redis and seal(setmetatable(redis, absent))
  access.__index = sealed and setmetatable({ redis = sealed, server = sealed }, absent) or globals
end

return globals, set_loading
