-- Records what an instance declares, and makes the schedules match the declarations of the live instances. Among several
-- definitions of one name, that of the instance that started last wins. fields.lua and declarations.lua have the layouts.
--
-- Going through all schedules takes long. So the field `applied:` notes for which sets that was last done, and it is skipped
-- while they stay the same.
--
-- KEYS: schedules, declarations, and the instance records unless this is a cluster.
-- ARGV: 'start', 'renew', 'withdraw', or for the leader 'check'; instance id; its set of schedules as JSON;
-- channel; for how many ms an instance record is valid; on a cluster, the records as a JSON list (empty if unknown).
-- Returns when the declarations were last applied, in Unix µs, or nil if that has to be done every time; and for the leader,
-- whether there are stored schedules.
--
-- A *set* has all the schedules of one instance. Its *declaration* has the set's digest, and when the instance started and last
-- declared. Its *record* is its heartbeat. `put` queues a change in a *draft*, a hash's copy in memory; nil deletes the field.
--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"
--#include "../registry/silence.lua"
--#include "apply.lua"
--#include "declarations.lua"
--#include "drafts.lua"
--#include "fields.lua"

local schedules, declarations, instances = new_draft(KEYS[1]), new_draft(KEYS[2]), KEYS[3]
local action, caller, declared_json, channel = unpack(ARGV, 1, 4)
local record_lasts, records_json = tonumber(ARGV[5]), ARGV[6]
local is_leader = action == 'check'

-- How long a declaration counts by itself, since the records may have been read before its instance started.
local FRESH_MS = 5000
-- How long a silent instance's declaration is kept, to count again as soon as its record is back.
local KEPT_MS = 600000

local micros = server_micros()
local now = math.floor(micros / 1000)

-- Returns a list with the id and the record of each instance, or nil if they cannot be read.
local function read_instance_records()
  local records
  -- On a cluster the script does not get their key, so the caller has read them and passes them as JSON.
  if instances then
    records = redis.pcall('HGETALL', instances)
  else
    records = decode_table(records_json)
  end
  if not records or records.err then return nil end
  return records
end

-- Returns what the instance records say about the group:
--   live                a table whose keys are the ids with a valid record, or nil if they are unknown
--   is_known            whether `live` says who is alive and who is gone
--   caller_reported_at  the time of the caller's record, if known
local function read_group()
  local records = read_instance_records()
  if not records then return {is_known = false} end
  -- After an outage all records are stale, so nobody is known to be alive or gone. An empty `live` changes no schedule.
  if is_after_outage(records, caller, now, record_lasts) then return {live = {}, is_known = false} end

  local live = {}
  for i = 1, #records, 2 do
    local id, record = records[i], records[i + 1]
    local recorded_at = string.match(record, '^%d+')
    if is_within(record_lasts, recorded_at, now) then live[id] = true end
  end
  if action == 'withdraw' then live[caller] = nil else live[caller] = true end

  local caller_record = value_of(records, caller)
  return {live = live, is_known = true, caller_reported_at = reported_at(caller_record)}
end

local group = read_group()

-- Returns the caller's declaration after this call, given the present value of its field `instance`, if any.
local function renew_declaration(value)
  local declaration = parse_declaration(value)
  if not declaration then
    -- An instance whose start is unknown counts as the oldest.
    declaration = {started_at = 0}
    if action == 'start' then declaration.started_at = now end
  end
  declaration.declared_at = now

  -- A withdrawal is final, so that a renewal still in flight cannot undo it.
  if action == 'withdraw' or declaration.set == STOPPED then
    declaration.set = STOPPED
  elseif action == 'start' or not declaration.set then
    declaration.set = redis.sha1hex(declared_json)
  end
  return declaration
end

-- Whether an instance counts as alive. If the records are unknown, only the age of its declaration can tell.
local function is_alive(id, declaration)
  if not group.live then return is_within(RECENT_MS, declaration.declared_at, now) end
  -- A very recent declaration is enough, since the records may have been read before its instance started.
  return group.live[id] or is_within(FRESH_MS, declaration.declared_at, now)
end

-- Returns 'counts' for the declaration of a live instance, 'kept' if the instance may yet return, and nil if it is long gone.
local function state_of(id, declaration)
  if is_alive(id, declaration) then return 'counts' end
  if is_within(KEPT_MS, declaration.declared_at, now) then return 'kept' end
  return nil
end

-- Returns a digest of the declarations of these instances and of the live ones. While it stays the same, the same sets win.
local function summarize(ids)
  local all_ids = {}
  for _, id in ipairs(ids) do all_ids[id] = true end
  for id in pairs(group.live) do all_ids[id] = true end

  -- Nothing is applied while no instance is live, so the digest must change when the first one is.
  local is_any_live = next(group.live) ~= nil
  local lines = {tostring(is_any_live)}
  for id in pairs(all_ids) do
    local declaration = parse_declaration(redis.call('HGET', declarations.key, instance_field(id)))
    if declaration then
      local state = state_of(id, declaration) or ''
      local line = table.concat({id, digits(declaration.started_at), declaration.set, state}, ' ')
      table.insert(lines, line)
    end
  end

  table.sort(lines)
  return redis.sha1hex(table.concat(lines, '\n'))
end

-- Returns the note in the field `applied:`, or nil if there is none or its summary cannot be checked.
local function read_applied()
  if not group.is_known then return nil end
  return decode_table(redis.call('HGET', declarations.key, APPLIED_FIELD))
end

-- Whether somebody has deleted the schedules since the declarations were applied. One sample stands for all.
-- `applied.sample` is the name of a schedule that existed then, or empty if none was declared.
local function were_schedules_deleted(applied)
  if applied.sample == '' then return false end
  return not redis.call('HGET', schedules.key, timing_field(applied.sample))
end

local has_stored = is_leader and redis.pcall('HGET', schedules.key, MARKER_FIELD) == FLAG_SET
local applied = read_applied()
local value_to_renew = action == 'renew' and redis.call('HGET', declarations.key, instance_field(caller))
if applied and were_schedules_deleted(applied) then applied = nil end

-- The fast path: the caller declares nothing new, and no instance has come or gone.
local is_routine = action == 'check' or value_to_renew
if applied and is_routine and summarize(applied.ids) == applied.summary then
  if value_to_renew then
    local declaration = renew_declaration(value_to_renew)
    push_pair(declarations.to_set, instance_field(caller), pack_declaration(declaration))
    save_drafts(schedules, declarations)
  end
  return {applied.at, has_stored}
end

-- Puts the caller's declaration and its set into the draft.
local function record_caller()
  local declaration = renew_declaration(declarations.values.instance[caller])
  if declaration.set ~= STOPPED then put(declarations, 'set', declaration.set, declared_json) end
  put(declarations, 'instance', caller, pack_declaration(declaration))
end

-- Forgets the instances that are long gone, and the sets that no remaining instance declares.
local function forget_gone_instances()
  local used_sets = {}
  for id, value in pairs(declarations.values.instance) do
    local declaration = parse_declaration(value)
    local remains = declaration and state_of(id, declaration) ~= nil
    if remains then
      used_sets[declaration.set] = true
    else
      put(declarations, 'instance', id, nil)
    end
  end

  for digest in pairs(declarations.values.set) do
    if not used_sets[digest] then put(declarations, 'set', digest, nil) end
  end
end

-- Whether one set wins over another: its instance started later. The digest breaks a tie.
local function outranks(one, other)
  if one.started_at ~= other.started_at then return one.started_at > other.started_at end
  return one.digest > other.digest
end

-- Returns the sets of the live instances, the winning one first. Each has the latest start of an instance that declares it.
local function rank_sets()
  local latest_starts = {}
  for id, value in pairs(declarations.values.instance) do
    local declaration = parse_declaration(value)
    if declaration and is_alive(id, declaration) then
      latest_starts[declaration.set] = math.max(declaration.started_at, latest_starts[declaration.set] or 0)
    end
  end

  local sets = {}
  for digest, json in pairs(declarations.values.set) do
    local started_at = latest_starts[digest]
    if started_at then table.insert(sets, {digest = digest, json = json, started_at = started_at}) end
  end
  table.sort(sets, outranks)
  return sets
end

-- Returns the options for a pass through all schedules. apply.lua describes them.
local function new_pass()
  return {
    schedules = schedules,
    declarations = declarations,
    now = now,
    starting_since = action == 'start' and group.caller_reported_at,
  }
end

-- Applies the sets of the live instances, unless `last_note` shows that the same sets were applied in the same order.
-- Returns the note for the field `applied:`.
local function apply_if_changed(pass, last_note)
  local sets = rank_sets()
  local ranking = ''
  for _, set in ipairs(sets) do ranking = ranking .. set.digest end
  if ranking == last_note.ranking then return last_note end

  local sample = apply_sets(pass, sets)
  return {ranking = ranking, sample = sample, at = digits(micros)}
end

-- Adds the present instances to the note, and puts it into the field `applied:`, so that later calls can take the fast path.
-- Returns false if it deletes that field instead.
local function put_applied(note)
  note.ids = {}
  for id in pairs(declarations.values.instance) do table.insert(note.ids, id) end

  -- A queue without schedules gets no key, and a summary needs to know who is alive.
  -- Every known schedule has a field `written`. The note's own field has the kind 'applied' and an empty name.
  local is_unused = #note.ids == 0 and not next(declarations.values.written)
  if is_unused or not group.is_known then
    put(declarations, 'applied', '', nil)
    return false
  end

  note.summary = summarize(note.ids)
  put(declarations, 'applied', '', cjson.encode(note))
  return true
end

declarations.values = group_by_kind(redis.call('HGETALL', declarations.key))
if not is_leader then record_caller() end

local pass = new_pass()
applied = applied or {sample = '', at = digits(micros)}
-- When the whole group stops, its schedules stay as they are until the next instance starts.
local has_group_stopped = group.live and not next(group.live)
if not has_group_stopped then
  forget_gone_instances()
  applied = apply_if_changed(pass, applied)
end
-- This comes before the note, whose summary reads the declarations from Redis.
save_drafts(schedules, declarations)

local is_noted = put_applied(applied)
save_drafts(schedules, declarations)

-- If the user may not publish, the leader finds the change at its next poll.
if pass.wakes_leader and not is_leader then redis.pcall('PUBLISH', channel, 'new') end
if not is_noted then return {false, has_stored} end
return {applied.at or false, has_stored}
