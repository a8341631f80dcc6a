-- Lists everything that a script can reach, and tries to change each table. `tests/sandbox.rs` runs
-- this text as a script and as a function. `roots` are further values to start from.
local seen, found = {}, {}

local function visit(path, value)
  local kind = type(value)
  if kind == 'table' or kind == 'function' or kind == 'thread' then
    if seen[value] then return end
    seen[value] = true
  end
  found[#found + 1] = path
  if kind == 'table' then
    local changed = pcall(function() value.probe = 1 end) or pcall(rawset, value, 'probe', 1)
      or pcall(setmetatable, value, {}) or pcall(table.insert, value, 1)
    if changed then found[#found + 1] = path .. ':changed' end
    local names = {}
    for name in pairs(value) do names[#names + 1] = name end
    table.sort(names)
    for _, name in ipairs(names) do
      if name ~= 'KEYS' and name ~= 'ARGV' then
        visit((path:gsub('^_G$', '') .. '.' .. name):gsub('^%.', ''), rawget(value, name))
      end
    end
  end
  if kind ~= 'string' and getmetatable(value) ~= nil then
    visit(path .. ':meta', getmetatable(value))
  end
end

visit('_G', _G)
visit('text:meta', getmetatable(''))
for name, value in pairs(roots) do visit(name, value) end
for _, value in ipairs({ 1, true, cjson.null, coroutine.create(function() end) }) do
  if getmetatable(value) ~= nil then visit(type(value) .. ':meta', getmetatable(value)) end
end

-- Other places may have other globals, and errors may carry values of the sandbox.
local function globals() return _G, loadstring('return _G')(), select(2, pairs(_G)) end
local function visit_all(path, ...)
  for _, value in pairs({ ... }) do
    if type(value) ~= 'string' then visit(path, value) end
  end
end
visit_all('coroutine', coroutine.wrap(globals)())
for _, raise in ipairs({
  function() return unknown end,
  function() unknown = 1 end,
  function() redis.call = 1 end,
  function() load(error) end,
  function() ('x'):gsub('x', error) end,
}) do
  xpcall(raise, function(...) visit_all('handler', ...) visit_all('handler', globals()) end)
end
return table.concat(found, ' ')
