-- The Lua side of lua.rs. The first argument names the check.
local checks = {}

local function list(...)
    return { n = select('#', ...), ... }
end

-- Writes a value so that equal values have equal texts. Fails for tables below `depth`.
local function show(value, depth)
    if type(value) == 'number' then
        return value ~= value and 'nan' or value == 0 and '0' or string.format('%.17g', value)
    elseif type(value) == 'string' then
        return #value .. ':' .. value
    elseif type(value) ~= 'table' then
        return tostring(value)
    end
    assert(depth > 0, 'too deep')
    local fields = {}
    for key, field in pairs(value) do
        fields[#fields + 1] = show(key, depth - 1) .. '=' .. show(field, depth - 1)
    end
    table.sort(fields)
    return '{' .. table.concat(fields, ',') .. '}'
end

function checks.cjson(text)
    local is_read, value = pcall(cjson.decode, text)
    if not is_read then return end
    pcall(cjson.encode, value)
    cjson.decode_invalid_numbers(false)
    pcall(cjson.decode, text)
    cjson.decode_invalid_numbers(true)
    cjson.encode_invalid_numbers(true)
    cjson.decode_array_with_array_mt(true)
    local written = cjson.encode(cjson.decode(text))
    -- The order of fields may change.
    assert(#cjson.encode(cjson.decode(written)) == #written)
    return written
end

function checks.cmsgpack(bytes)
    pcall(cmsgpack.unpack_limit, bytes, 2, bytes:byte(-1))
    local values = list(pcall(cmsgpack.unpack, bytes))
    if not values[1] then return end
    local offset, one = 0, nil
    for at = 2, values.n do
        offset, one = cmsgpack.unpack_one(bytes, offset)
        pcall(cjson.encode, one)
        local packed = cmsgpack.pack(one)
        -- `pack` leaves out deeper tables.
        local is_flat, expected = pcall(show, values[at], 16)
        assert(not is_flat or show(cmsgpack.unpack(packed), 16) == expected)
    end
    assert(offset == -1 or bytes == '')
    return 'read'
end

function checks.patterns(pattern, subject, replacement, position)
    local results = {}
    local function note(...)
        local values = list(...)
        for at = 1, values.n do
            values[at] = show(values[at], 0)
        end
        results[#results + 1] = table.concat(values, ',')
        return ...
    end
    position = tonumber(position)
    -- C does not define how a greater number becomes an integer.
    if position and not (math.abs(position) < 2 ^ 63) then position = nil end
    note(pcall(string.find, subject, pattern, position))
    note(pcall(string.find, subject, pattern, position, true))
    note(pcall(string.match, subject, pattern, position))
    note(pcall(string.gsub, subject, pattern, replacement))
    note(pcall(string.gsub, subject, pattern, note, position))
    note(pcall(string.gsub, subject, pattern, { 7, a = replacement, b = false, c = {} }))
    local next_match = string.gmatch(subject, pattern)
    repeat
        local is_valid, found = note(pcall(next_match))
    until not (is_valid and found)
    return table.concat(results, ' ')
end

return checks[ARGV[1]](unpack(ARGV, 2))
