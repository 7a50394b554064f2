-- Records what an instance declares, and makes the schedules match the declarations of the live instances. Among several
-- definitions of one name, that of the instance that started last wins. The guide's page on keys describes the fields.
--
-- Release 4f39bc6 declares anonymously: it overwrites the definition when it starts, and sets `declared` every minute.
-- It also ignores a schedule without that field, so its leader does not run a retired schedule, and its instances can
-- revive one.
--
-- KEYS: schedules, declarations, and the instance records unless this is a cluster.
-- ARGV: 'start', 'renew', 'withdraw' or 'read'; instance id; its schedules as JSON {name: [timing, missed, message]};
-- channel; for how many ms an instance record is valid; on a cluster, the records as a JSON list (empty if unknown).
-- Returns for 'read' the server's time in ms and all fields of the schedules.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"

local schedules, declarations, instances = unpack(KEYS, 1, 3)
local action, caller, declared_json, channel, record_lasts, records_json = unpack(ARGV, 1, 6)

-- How long a declaration counts by itself, since the records may have been read before its instance started.
local FRESH = 5000
-- Every instance declares once a minute.
local RECENT = 75000
-- How long a silent instance's declaration is kept, to count again as soon as its record is back.
local KEPT = 600000

local now = server_millis()
local function is_within(limit, at) return math.abs(now - (tonumber(at) or 0)) <= limit end

-- Reads a hash with fields `kind:name` as hash[kind][name].
local function load(key)
  local hash = setmetatable({}, {__index = function(hash, kind) hash[kind] = {} return hash[kind] end})
  local all = redis.call('HGETALL', key)
  for i = 1, #all, 2 do
    local kind, name = string.match(all[i], '^(%a+):(.*)$')
    if kind then hash[kind][name] = all[i + 1] end
  end
  return hash
end
local stored, known = load(schedules), load(declarations)
local has_written, has_changed = false, false

-- Sets a field, or deletes it if the value is nil. Returns whether it was different.
local function put(hash, kind, name, value)
  if type(value) == 'number' then value = digits(value) end
  if hash[kind][name] == value then return false end
  local key, field = hash == stored and schedules or declarations, kind .. ':' .. name
  if not has_written then check_access(key, 'HDEL') end
  if value then redis.call('HSET', key, field, value) else redis.call('HDEL', key, field) end
  hash[kind][name], has_written = value, true
  return true
end

local function decode(json)
  local is_valid, value = pcall(cjson.decode, json)
  return is_valid and type(value) == 'table' and value or nil
end

local function parse_instance(id)
  local since, seen, set = string.match(known.instance[id] or '', '^(%d+) (%d+) (%w+)$')
  return tonumber(since), seen, set
end

local function record_caller()
  local since, _, set = parse_instance(caller)
  -- A withdrawal is final, so that a renewal still in flight cannot undo it.
  if action == 'withdraw' or set == 'stopped' then
    set = 'stopped'
  else
    set = redis.sha1hex(declared_json)
    put(known, 'set', set, declared_json)
  end
  put(known, 'instance', caller, string.format('%.0f %.0f %s', since or (action == 'start' and now or 0), now, set))
end

-- Returns the ids with a valid record (nil if unknown), and whether any of them may declare anonymously.
local function live_instances()
  local records = instances and redis.pcall('HGETALL', instances) or decode(records_json)
  if not records or records.err then return nil, true end
  local live, has_anonymous = {}, false
  for i = 1, #records, 2 do
    if is_within(tonumber(record_lasts), string.match(records[i + 1], '^%d+') or 0) then
      live[records[i]] = true
      -- Later releases append a tab and their stream.
      has_anonymous = has_anonymous or not string.find(records[i + 1], '\t', 1, true)
    end
  end
  live[caller] = action ~= 'withdraw' or nil
  return live, has_anonymous
end

-- Returns the winning declaration for each name, and forgets instances that are long gone.
local function choose(live)
  local is_used, started, winners = {}, {}, {}
  for id in pairs(known.instance) do
    local since, seen, set = parse_instance(id)
    if set and (live and live[id] or is_within(live and FRESH or RECENT, seen)) then
      is_used[set], started[set] = true, math.max(since, started[set] or 0)
    elseif set and is_within(KEPT, seen) then
      is_used[set] = true
    else
      put(known, 'instance', id, nil)
    end
  end
  for set, json in pairs(known.set) do
    if not is_used[set] then put(known, 'set', set, nil) end
    local since = started[set]
    for name, definition in pairs(since and decode(json) or {}) do
      local best = winners[name]
      if not best or since > best.since or (since == best.since and set > best.set) then
        winners[name] = {definition = definition, since = since, set = set}
      end
    end
  end
  return winners
end

local function definition_of(name)
  return {stored.timing[name] or '', stored.missed[name] or 'once', stored.message[name] or ''}
end
local function digest_of(name) return redis.sha1hex(table.concat(definition_of(name), '\n')) end

-- Returns the recent anonymous declaration of a schedule, which shows as a `declared` that this script did not write.
local function anonymous_declaration(name)
  local found, declared = decode(known.anonymous[name]), stored.declared[name]
  local digest, stamp = string.match(known.written[name] or '', '^(%w+) (.*)$')
  if declared and declared ~= stamp then
    if digest ~= digest_of(name) then
      found = {definition = definition_of(name), since = tonumber(declared) or 0}
    end
    found = found or {definition = definition_of(name), since = 0}
    found.seen = declared
    put(known, 'anonymous', name, cjson.encode(found))
  end
  if found and is_within(RECENT, found.seen or 0) then return found end
  put(known, 'anonymous', name, nil)
end

local function activate(name, winner)
  local timing, missed, message = unpack(winner.definition)
  -- With another timing it starts afresh. Otherwise it keeps the occurrences that it has missed.
  if put(stored, 'timing', name, timing) or not stored.done[name] then
    put(stored, 'done', name, now)
    has_changed = true
  end
  put(stored, 'missed', name, missed)
  put(stored, 'message', name, message)
  if put(stored, 'retired', name, nil) then
    put(stored, 'revived', name, now)
    has_changed = true
  end
  -- One ms early, so that an anonymous declaration in this same ms still shows.
  if action ~= 'read' or not stored.declared[name] then put(stored, 'declared', name, now - 1) end
end

local function retire(name)
  if stored.declared[name] then
    put(stored, 'retired', name, stored.declared[name])
    put(stored, 'declared', name, nil)
  end
end

if action ~= 'read' then record_caller() end
local live, has_anonymous = live_instances()
-- When the whole group stops, its schedules stay as they are until the next instance starts.
if not live or next(live) then
  local winners, names = choose(live), {}
  for _, source in ipairs({winners, stored.timing, known.written}) do
    for name in pairs(source) do names[name] = true end
  end
  for name in pairs(names) do
    local winner, anonymous = winners[name], anonymous_declaration(name)
    if has_anonymous and anonymous and (not winner or anonymous.since > winner.since) then winner = anonymous end
    if winner then activate(name, winner) else retire(name) end
    put(known, 'written', name, stored.timing[name] and digest_of(name) .. ' ' .. (stored.declared[name] or ''))
  end
end
-- After a rollback, nothing else would delete it. The election reports a missing permission for this.
if has_written then redis.pcall('PEXPIRE', declarations, 86400000) end
if action == 'read' then return {now, redis.call('HGETALL', schedules)} end
-- If the user may not publish, the leader finds the change at its next poll.
if has_changed then redis.pcall('PUBLISH', channel, 'new') end
