-- Records what an instance declares, and makes the schedules match the declarations of the live instances. Among several
-- definitions of one name, that of the instance that started last wins. ../schedules.rs and declarations.rs describe the fields.
--
-- Release 4f39bc6 declares anonymously: it overwrites the definition when it starts, and sets `declared` every minute.
-- It also ignores a schedule without that field, so its leader does not run a retired schedule, and its instances can
-- revive one.
--
-- Going through all schedules takes long. So the field `applied:` notes for which sets that was last done, and it is skipped
-- while they stay the same.
--
-- KEYS: schedules, declarations, and the instance records unless this is a cluster.
-- ARGV: 'start', 'renew', 'withdraw', or for the leader 'check' or 'redo'; instance id; its schedules as JSON {name: [timing, missed, message]};
-- channel; for how many ms an instance record is valid; on a cluster, the records as a JSON list (empty if unknown).
-- Returns when the declarations were last applied, in Unix µs, or nil if that has to be done every time; and for the leader,
-- whether there are stored schedules.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../registry/silence.lua"

local schedules, declarations, instances = unpack(KEYS, 1, 3)
local action, caller, declared_json, channel = unpack(ARGV, 1, 4)
local record_lasts, records_json = tonumber(ARGV[5]), ARGV[6]

-- How long a declaration counts by itself, since the records may have been read before its instance started.
local FRESH = 5000
-- Every instance declares once a minute.
local RECENT = 75000
-- How long a silent instance's declaration is kept, to count again as soon as its record is back.
local KEPT = 600000

-- Older releases remove a schedule whose field `declared` is a day old.
local RESTAMP_AFTER = 43200000
-- How many schedules, or bytes of them, are in memory at a time. Redis 6.2 hashes just a sample of a long string, and so
-- compares each new one with all similar ones that it has.
local PART, PART_BYTES = 250, 50000
-- For how long the declarations outlast a write. Release 9215a0f sets less, which shows that it has written last.
local LASTS, LASTS_IN_9215A0F = 90000000, 86400000

local micros = server_micros()
local now = math.floor(micros / 1000)
local function is_within(limit, at) return math.abs(now - (tonumber(at) or 0)) <= limit end

-- A hash with fields `kind:name` as hash[kind][name].
local function by_kind(all)
  local hash = setmetatable({}, {__index = function(hash, kind) hash[kind] = {} return hash[kind] end})
  for i = 1, #all, 2 do
    local kind, name = string.match(all[i], '^(%a+):(.*)$')
    if kind then hash[kind][name] = all[i + 1] end
  end
  return hash
end
local stored, known, has_changed = nil, nil, false
local added, deleted = {[schedules] = {}, [declarations] = {}}, {[schedules] = {}, [declarations] = {}}

-- Sets a field, or deletes it if the value is nil, at the next `save`. Returns whether it was different.
local function put(hash, kind, name, value)
  if type(value) == 'number' then value = digits(value) end
  if hash[kind][name] == value then return false end
  local key = hash == stored and schedules or declarations
  if value then push_pair(added[key], kind .. ':' .. name, value) else table.insert(deleted[key], kind .. ':' .. name) end
  hash[kind][name] = value
  return true
end

-- No field is set after it was deleted.
local function save()
  local has_written = false
  for _, key in ipairs({schedules, declarations}) do
    if not has_written and (added[key][1] or deleted[key][1]) then check_access(key, 'HDEL') has_written = true end
    call_in_parts('HSET', key, added[key])
    call_in_parts('HDEL', key, deleted[key])
    added[key], deleted[key] = {}, {}
  end
  -- After a rollback, nothing else would delete it. The election reports a missing permission for this.
  if has_written then redis.pcall('PEXPIRE', declarations, LASTS) end
end

local function decode(json)
  if not json then return nil end
  local is_valid, value = pcall(cjson.decode, json)
  return is_valid and type(value) == 'table' and value or nil
end

local function parse_instance(value)
  local since, seen, set = string.match(value or '', '^(%d+) (%d+) (%w+)$')
  return tonumber(since), seen, set
end

-- The caller's new field `instance`, and its set.
local function renewed(value)
  local since, _, set = parse_instance(value)
  -- A withdrawal is final, so that a renewal still in flight cannot undo it.
  if action == 'withdraw' then set = 'stopped' end
  if set ~= 'stopped' and (action == 'start' or not set) then set = redis.sha1hex(declared_json) end
  return string.format('%.0f %.0f %s', since or (action == 'start' and now or 0), now, set), set
end

-- Returns the ids with a valid record (nil if unknown), whether any of them may declare anonymously, and the time of the
-- caller's record.
local function live_instances()
  local records = instances and redis.pcall('HGETALL', instances) or decode(records_json)
  if not records or records.err then return nil, true end
  -- Nobody is known to be alive or gone, so the schedules stay as they are.
  if is_after_outage(records, caller, now, record_lasts) then return {}, true end
  local live, has_anonymous = {}, false
  for i = 1, #records, 2 do
    if is_within(record_lasts, string.match(records[i + 1], '^%d+') or 0) then
      live[records[i]] = true
      -- Later releases append a tab and their stream.
      has_anonymous = has_anonymous or not string.find(records[i + 1], '\t', 1, true)
    end
  end
  live[caller] = action ~= 'withdraw' or nil
  return live, has_anonymous, reported_at((value_of(records, caller)))
end

local live, has_anonymous, caller_reported_at = live_instances()

-- Whether an instance's declaration 'counts', is 'kept', or is to be forgotten.
local function standing(id, value)
  local _, seen, set = parse_instance(value)
  if set and (live and live[id] or is_within(live and FRESH or RECENT, seen)) then return 'counts' end
  return set and is_within(KEPT, seen) and 'kept' or nil
end

-- A digest of what the winners depend on, for these instances and the live ones.
local function summarize(ids)
  local all, parts = {}, {tostring(next(live) ~= nil)}
  for _, id in ipairs(ids) do all[id] = true end
  for id in pairs(live) do all[id] = true end
  for id in pairs(all) do
    local value = redis.call('HGET', declarations, 'instance:' .. id)
    local since, _, set = parse_instance(value)
    if set then parts[#parts + 1] = table.concat({id, digits(since), set, standing(id, value) or ''}, ' ') end
  end
  table.sort(parts)
  return redis.sha1hex(table.concat(parts, '\n'))
end

-- Returns the sets that count, the winning one first, and forgets instances that are long gone.
local function rank_sets()
  local is_used, started, sets = {}, {}, {}
  for id, value in pairs(known.instance) do
    local found, since, _, set = standing(id, value), parse_instance(value)
    if found then is_used[set] = true else put(known, 'instance', id, nil) end
    if found == 'counts' then started[set] = math.max(since, started[set] or 0) end
  end
  for set, json in pairs(known.set) do
    if not is_used[set] then put(known, 'set', set, nil) end
    if started[set] then sets[#sets + 1] = {since = started[set], set = set, json = json} end
  end
  table.sort(sets, function(one, other) return one.since > other.since or one.since == other.since and one.set > other.set end)
  return sets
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

local restamps, stamp_now = action == 'redo' or has_anonymous and action ~= 'check', digits(now - 1)
local function activate(name, winner)
  local timing, missed, message = unpack(winner.definition)
  -- With another timing it starts afresh. Otherwise it keeps the occurrences that it has missed.
  if put(stored, 'timing', name, timing) or not stored.done[name] then
    put(stored, 'done', name, now)
    has_changed = true
  end
  put(stored, 'missed', name, missed)
  put(stored, 'message', name, message)
  local retired_at = tonumber(stored.retired[name]) or 0
  if put(stored, 'retired', name, nil) then
    -- An instance reports just before it first declares. A schedule that was retired in between has missed nothing.
    local was_starting = action == 'start' and caller_reported_at and caller_reported_at <= retired_at
    if not was_starting then put(stored, 'revived', name, now) end
    has_changed = true
  end
  -- One ms early, so that an anonymous declaration in this same ms still shows.
  if restamps or not is_within(RESTAMP_AFTER, stored.declared[name]) then put(stored, 'declared', name, stamp_now) end
end

local function retire(name)
  if stored.declared[name] then
    put(stored, 'retired', name, now)
    put(stored, 'declared', name, nil)
  end
end

local function read_stored(names)
  stored = by_kind({})
  for _, kind in ipairs({'timing', 'missed', 'message', 'done', 'declared', 'retired'}) do
    local fields, values = {}, stored[kind]
    for i = 1, #names do fields[i] = kind .. ':' .. names[i] end
    for i, value in ipairs(redis.call('HMGET', schedules, unpack(fields))) do values[names[i]] = value or nil end
  end
end

-- Gives each of these schedules its definition, or retires it if it has none.
local function apply(names, definitions, since)
  if not names[1] then return end
  read_stored(names)
  for _, name in ipairs(names) do
    local winner, anonymous = definitions[name] and {definition = definitions[name], since = since}, anonymous_declaration(name)
    if has_anonymous and anonymous and (not winner or anonymous.since > winner.since) then winner = anonymous end
    local writes = #added[schedules]
    if winner then activate(name, winner) else retire(name) end
    local is_unchanged = #added[schedules] == writes and not anonymous and stored.timing[name] and known.written[name]
      and string.sub(known.written[name], 42) == (stored.declared[name] or '')
    if not is_unchanged then
      put(known, 'written', name, stored.timing[name] and digest_of(name) .. ' ' .. (stored.declared[name] or ''))
    end
  end
  save()
end

-- Returns the name of a schedule that is declared, if there is one.
local function apply_all(sets)
  local is_done, others = {}, {}
  -- Only release 4f39bc6 adds schedules that `written` lacks.
  if has_anonymous or action == 'redo' or not next(known.written) then others = by_kind(redis.call('HGETALL', schedules)).timing end
  for name in pairs(known.written) do others[name] = true end
  for _, set in ipairs(sets) do
    local from = 2
    while from do
      -- Quotes within a string are escaped, so this is the end of a message and the start of the next name.
      local to = string.find(set.json, '}"],"', from + PART_BYTES, true)
      local definitions, names = decode('{' .. string.sub(set.json, from, to and to + 2 or -2) .. '}') or {}, {}
      for name in pairs(definitions) do
        if not is_done[name] then is_done[name], others[name], names[#names + 1] = true, nil, name end
      end
      apply(names, definitions, set.since)
      from = to and to + 4
      if from then collectgarbage() end
    end
  end
  local names = {}
  for name in pairs(others) do
    names[#names + 1] = name
    if #names == PART then
      apply(names, {})
      names = {}
      collectgarbage()
    end
  end
  apply(names, {})
  return next(is_done)
end

local is_leader = action == 'check' or action == 'redo'
local has_stored = is_leader and redis.pcall('HGET', schedules, 'stored') == '1'
local is_ours = (tonumber(redis.pcall('PTTL', declarations)) or 0) > LASTS_IN_9215A0F
local applied = is_ours and not has_anonymous and decode(redis.call('HGET', declarations, 'applied:'))
local own = action == 'renew' and redis.call('HGET', declarations, 'instance:' .. caller)
-- The sample shows whether somebody has deleted the schedules.
applied = applied and action ~= 'redo' and (applied.sample == '' or redis.call('HGET', schedules, 'timing:' .. applied.sample)) and applied
if applied and (action == 'check' or own) and summarize(applied.ids) == applied.summary then
  if own then push_pair(added[declarations], 'instance:' .. caller, (renewed(own))) end
  save()
  return {applied.at, has_stored}
end

known = by_kind(redis.call('HGETALL', declarations))
if not is_leader then
  local value, set = renewed(known.instance[caller])
  if set ~= 'stopped' then put(known, 'set', set, declared_json) end
  put(known, 'instance', caller, value)
end
applied = applied or {sample = '', at = digits(micros)}
-- When the whole group stops, its schedules stay as they are until the next instance starts.
if not live or next(live) then
  local sets, ranking = rank_sets(), ''
  for _, set in ipairs(sets) do ranking = ranking .. set.set end
  if ranking ~= applied.ranking then applied = {ranking = ranking, sample = apply_all(sets) or '', at = digits(micros)} end
end
save()
applied.ids = {}
for id in pairs(known.instance) do table.insert(applied.ids, id) end
-- A queue without schedules gets no key.
local is_noted = not has_anonymous and (applied.ids[1] or next(known.written))
applied.summary = is_noted and summarize(applied.ids)
put(known, 'applied', '', is_noted and cjson.encode(applied) or nil)
save()
-- If the user may not publish, the leader finds the change at its next poll.
if has_changed and not is_leader then redis.pcall('PUBLISH', channel, 'new') end
return {is_noted and applied.at or false, has_stored}
