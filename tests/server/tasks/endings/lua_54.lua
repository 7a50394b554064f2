-- Comes before a script that lua_54.rs has rewritten. A number that would be a float in Lua 5.4 is a table here. It can be
-- calculated with, but must not become text, an argument or a reply: that would be "2.0" there, and "2" in Lua 5.1.
-- The global `unpack` stays, since a server that runs Redis's scripts has to provide it.
local real = {math = math, string = string, redis = redis, cjson = cjson, cmsgpack = cmsgpack, table = table, type = type,
  tonumber = tonumber}
local Float = {}

local function differs(what)
  local lines = ''
  for level = 3, 10 do lines = lines .. select(2, pcall(error, '', level)) end
  redis.log(redis.LOG_WARNING, 'differs in Lua 5.4: ' .. what .. ' at ' .. lines .. (KEYS[1] or ''))
  error('differs in Lua 5.4: ' .. what)
end

local function is_float(value) return getmetatable(value) == Float end
local function to_plain(value) return is_float(value) and value.number or value end
local function to_float(value) return setmetatable({number = to_plain(value) + 0}, Float) end

function Float.__add(a, b) return to_float(to_plain(a) + to_plain(b)) end
function Float.__sub(a, b) return to_float(to_plain(a) - to_plain(b)) end
function Float.__mul(a, b) return to_float(to_plain(a) * to_plain(b)) end
function Float.__mod(a, b) return to_float(to_plain(a) % to_plain(b)) end
function Float.__pow(a, b) return to_float(to_plain(a) ^ to_plain(b)) end
function Float.__unm(a) return to_float(-a.number) end
function Float.__tostring(a) return a.number == math.huge and 'inf' or differs('a float as text') end

-- `a / AS_FLOAT / b` and `a ^ AS_FLOAT ^ b` are floats. `a .. AS_PLAIN < AS_PLAIN .. b` compares plain values.
local AS_FLOAT = setmetatable({}, {__div = to_float, __pow = function(_, b) return to_float(b) end})
local AS_PLAIN = {}
function Float.__div(a, b) return b == AS_FLOAT and a or to_float(to_plain(a) / to_plain(b)) end
function Float.__concat(a, b)
  if a == AS_PLAIN then return to_plain(b) elseif b == AS_PLAIN then return to_plain(a) end
  return tostring(a) .. tostring(b)
end
setmetatable(AS_PLAIN, {__concat = Float.__concat})

local function map_values(value, change)
  if type(value) ~= 'table' or is_float(value) then return change(value) end
  local copy = {}
  for key, item in pairs(value) do copy[key] = map_values(item, change) end
  return copy
end

local function no_floats(place, ...)
  map_values({...}, function(value) return is_float(value) and differs('a float in ' .. place) end)
  return ...
end

local function library(name, without_floats)
  local functions = setmetatable({}, {__index = real[name]})
  for _, key in ipairs(without_floats or {}) do
    functions[key] = function(...) return real[name][key](no_floats(name .. '.' .. key, ...)) end
  end
  return functions
end
local redis, cmsgpack, table = library('redis', {'call', 'pcall'}), library('cmsgpack', {'pack'}), library('table', {'concat'})
local math, string, cjson = library('math'), library('string'), library('cjson')

local function type(value) return is_float(value) and 'number' or real.type(value) end

-- Lua 5.4 reads neither 'inf' nor 'nan'.
local function tonumber(value, base)
  if is_float(value) then return value end
  local number = real.tonumber(value, base)
  if base or not number or type(value) ~= 'string' then return number end
  if value:find('[nN]') then return nil end
  return value:find('[.eE]') and to_float(number) or number
end

for _, name in ipairs({'min', 'max'}) do
  math[name] = function(best, ...)
    for _, value in ipairs({best, ...}) do
      if type(value) ~= 'number' then differs('a ' .. type(value) .. ' in math.' .. name) end
      if real.math[name](to_plain(best), to_plain(value)) ~= to_plain(best) then best = value end
    end
    return best
  end
end
for _, name in ipairs({'abs', 'fmod'}) do
  math[name] = function(a, b)
    local result = real.math[name](to_plain(a), to_plain(b))
    return real.type(a) == 'number' and real.type(b or 0) == 'number' and result or to_float(result)
  end
end
function math.floor(value) return real.math.floor(to_plain(value)) end
function math.ceil(value) return real.math.ceil(to_plain(value)) end
math.huge = to_float(real.math.huge)

function string.format(format, ...)
  local values, at = {...}, 0
  for kind in format:gmatch('%%[%d.]*(%a)') do
    at = at + 1
    values[at] = kind == 's' and tostring(values[at]) or to_plain(values[at])
    if kind:find('[dx]') and values[at] % 1 ~= 0 then differs('a fraction for %' .. kind) end
  end
  return real.string.format(format, unpack(values))
end

function cjson.encode(value) return real.cjson.encode(map_values(value, to_plain)) end
function cjson.decode(json)
  return map_values(real.cjson.decode(json), function(value) return type(value) == 'number' and to_float(value) or value end)
end
