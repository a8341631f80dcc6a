-- Returns one line for each key of the selected database: its type, its expiry and its content.
-- The lines are the same on all servers that have the same data.

local function flat(reply)
    if type(reply) ~= 'table' then return tostring(reply) end
    local words = {}
    for at, item in ipairs(reply) do words[at] = flat(item) end
    return '[' .. table.concat(words, ' ') .. ']'
end

local function sorted(items)
    table.sort(items)
    return items
end

-- Lua would round a time in milliseconds.
local function time(ms) return string.format('%.0f', ms) end

local function pick(reply, names)
    local by_name, picked = {}, {}
    for at = 1, #reply, 2 do by_name[reply[at]] = reply[at + 1] end
    for at, name in ipairs(names) do picked[at] = by_name[name] end
    return picked
end

local content = {}
function content.string(key) return redis.sha1hex(redis.call('GET', key)) end
function content.list(key) return redis.call('LRANGE', key, 0, -1) end
function content.set(key) return sorted(redis.call('SMEMBERS', key)) end
function content.zset(key) return redis.call('ZRANGE', key, 0, -1, 'WITHSCORES') end

function content.hash(key)
    local fields = sorted(redis.call('HKEYS', key))
    for at, field in ipairs(fields) do
        local expiry = redis.call('HPEXPIRETIME', key, 'FIELDS', 1, field)[1]
        fields[at] = {field, redis.call('HGET', key, field), time(expiry)}
    end
    return fields
end

function content.stream(key)
    local counters = {'last-generated-id', 'max-deleted-entry-id', 'entries-added'}
    local parts = {
        redis.call('XRANGE', key, '-', '+'), pick(redis.call('XINFO', 'STREAM', key), counters),
    }
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', key)) do
        group = pick(group, {'name', 'consumers', 'last-delivered-id', 'entries-read'})
        for _, pending in ipairs(redis.call('XPENDING', key, group[1], '-', '+', 1000)) do
            table.insert(group, {pending[1], pending[2], pending[4]})
        end
        table.insert(parts, group)
    end
    return parts
end

local lines = sorted(redis.call('KEYS', '*'))
for at, key in ipairs(lines) do
    local kind = redis.call('TYPE', key).ok
    lines[at] = flat({key, kind, time(redis.call('PEXPIRETIME', key)), content[kind](key)})
end
return lines
