-- One pass through all declared schedules, which gives each its winning definition or retires it. The table `pass` has:
--   schedules, declarations  the drafts of the two hashes
--   now                      the time in Unix ms
--   has_anonymous            whether a live instance may be of release 4f39bc6, which declares anonymously
--   reads_all                whether to search the whole hash for schedules that the declarations do not mention
--   restamps_all             whether to renew every field `declared`, even if it is recent
--   starting_since           if the caller is starting, the time of its instance record
--   stamp                    set by the pass: the value that it gives the fields `declared`
--   wakes_leader             set by the pass, if a schedule has started afresh or was revived
--
-- A *set* has the definitions that one instance declares in its code. An *anonymous* declaration is from an old release, which
-- writes straight into the hash of the schedules. A *retired* schedule stays in that hash, but does not run.
-- A *draft* is a hash's copy in memory: `values[kind][name]` reads a field, and `put` queues a change (nil deletes the field).
--#include "../../../lua/time.lua"
--#include "declarations.lua"
--#include "drafts.lua"
--#include "fields.lua"

-- Older releases remove a schedule whose field `declared` is a day old.
local RESTAMP_AFTER_MS = 43200000
-- How many schedules, or bytes of them, are in memory at a time. Redis 6.2 hashes just a sample of a long string, and so
-- compares each new one with all similar ones that it has.
local SCHEDULES_PER_PART = 250
local BYTES_PER_PART = 50000

-- Updates the record of a schedule's anonymous declaration. Returns the declaration, or nil if there is no recent one.
local function track_anonymous(pass, name)
  local schedules, declarations = pass.schedules, pass.declarations
  local anonymous = decode_table(declarations.values.anonymous[name])
  -- The field `written` says how this script last left the schedule.
  local our_digest, our_declared_at = parse_written(declarations.values.written[name])
  local declared_at = schedules.values.declared[name]

  -- An anonymous declaration shows as a field `declared` that this script did not write.
  if declared_at and declared_at ~= our_declared_at then
    local was_overwritten = digest_of(schedules, name) ~= our_digest
    if was_overwritten then
      -- Such an instance writes its definition only when it starts.
      anonymous = {definition = definition_of(schedules, name), since = tonumber(declared_at) or 0}
    elseif not anonymous then
      -- Its start is unknown, so it counts as the oldest instance.
      anonymous = {definition = definition_of(schedules, name), since = 0}
    end
    anonymous.seen = declared_at
    put(declarations, 'anonymous', name, cjson.encode(anonymous))
  end

  if anonymous and is_within(RECENT_MS, anonymous.seen, pass.now) then return anonymous end
  put(declarations, 'anonymous', name, nil)
  return nil
end

-- Ends a schedule's retirement, and notes when it was revived.
local function revive(pass, name)
  local retired_at = tonumber(pass.schedules.values.retired[name]) or 0
  put(pass.schedules, 'retired', name, nil)

  -- A starting instance writes its instance record just before it first declares. A schedule that was retired in between has
  -- missed nothing, so it does not count as revived.
  local was_retired_during_start = pass.starting_since and pass.starting_since <= retired_at
  if not was_retired_during_start then put(pass.schedules, 'revived', name, pass.now) end
end

-- Makes a schedule run with this definition.
local function activate(pass, name, definition)
  local schedules = pass.schedules
  -- A schedule restarts from now if it is new or gets another timing.
  local restarts = put_definition(schedules, name, definition, pass.now)
  local was_retired = schedules.values.retired[name]
  if was_retired then revive(pass, name) end
  if restarts or was_retired then pass.wakes_leader = true end

  local declared_at = schedules.values.declared[name]
  -- Older releases remove a schedule whose field `declared` is a day old, so it is renewed before then.
  if pass.restamps_all or not is_within(RESTAMP_AFTER_MS, declared_at, pass.now) then
    -- One ms early, so that an anonymous declaration in this same ms still shows.
    pass.stamp = pass.stamp or digits(pass.now - 1)
    put(schedules, 'declared', name, pass.stamp)
  end
end

-- Stops a schedule that no instance declares, unless it is retired already.
local function retire(pass, name)
  if not pass.schedules.values.declared[name] then return end
  put(pass.schedules, 'retired', name, pass.now)
  put(pass.schedules, 'declared', name, nil)
end

-- Notes in the field `written` how this pass leaves a schedule, so that the next pass can recognise an anonymous write.
-- If `may_have_changed` is false, the definition is known to be the same, so a note with the right time can stay.
local function note_written(pass, name, may_have_changed)
  local exists = pass.schedules.values.timing[name]
  if not exists then
    put(pass.declarations, 'written', name, nil)
    return
  end

  local declared_at = pass.schedules.values.declared[name] or ''
  local written = pass.declarations.values.written[name]
  local is_up_to_date = not may_have_changed and written and time_in_written(written) == declared_at
  if is_up_to_date then return end

  local digest = digest_of(pass.schedules, name)
  put(pass.declarations, 'written', name, pack_written(digest, declared_at))
end

-- Gives a schedule the definition of an instance that started at `started_at`, unless an anonymous instance started later.
-- Retires the schedule if it has neither definition.
-- `definition` and `started_at` are nil if no set has this schedule.
local function apply_schedule(pass, name, definition, started_at)
  local anonymous = track_anonymous(pass, name)
  local anonymous_counts = anonymous and pass.has_anonymous
  local writes_before = #pass.schedules.to_set

  if anonymous_counts and (not definition or anonymous.since > started_at) then
    activate(pass, name, anonymous.definition)
  elseif definition then
    activate(pass, name, definition)
  else
    retire(pass, name)
  end

  -- `to_set` lists the queued writes, so it has grown if the step above changed the schedule. If neither that step nor an
  -- anonymous instance has written, `note_written` need not hash the definition again.
  local may_have_changed = anonymous ~= nil or #pass.schedules.to_set > writes_before
  note_written(pass, name, may_have_changed)
end

-- Reads the schedules with these names, applies their definitions, and saves the changes.
-- `definitions` is by name, and `started_at` is when the instance that declares them started.
local function apply_part(pass, names, definitions, started_at)
  if #names == 0 then return end
  -- Starting from empty values drops the previous part from memory.
  pass.schedules.values = group_by_kind({})
  read_declared_schedules(pass.schedules.key, names, pass.schedules.values)

  for _, name in ipairs(names) do apply_schedule(pass, name, definitions[name], started_at) end
  save_drafts(pass.schedules, pass.declarations)
end

-- Returns a table whose keys are the names of all existing schedules.
local function existing_names(pass)
  local written = pass.declarations.values.written
  local names = {}
  -- Only release 4f39bc6 adds schedules that have no field `written`.
  if pass.reads_all or not next(written) then
    local all_values = group_by_kind(redis.call('HGETALL', pass.schedules.key))
    -- Every schedule has a timing.
    names = all_values.timing
  end

  for name in pairs(written) do names[name] = true end
  return names
end

-- Applies a set's definitions part by part, and moves their names from `undeclared` to `declared`.
-- It skips a name that is in `declared` already, since a set of a higher rank has defined it.
local function apply_set(pass, set, declared, undeclared)
  local position
  repeat
    local definitions, next_position = decode_set_part(set.json, position, BYTES_PER_PART)
    local names = {}
    for name in pairs(definitions) do
      if not declared[name] then
        declared[name] = true
        undeclared[name] = nil
        table.insert(names, name)
      end
    end
    apply_part(pass, names, definitions, set.started_at)

    position = next_position
    -- Frees this part's strings before the next is decoded. Many similar strings slow Redis 6.2 down.
    if position then collectgarbage() end
  until not position
end

-- Retires the schedules that are in no set, part by part. One with an anonymous declaration keeps running.
local function retire_undeclared(pass, undeclared)
  local no_definitions = {}
  local names = {}
  for name in pairs(undeclared) do
    table.insert(names, name)
    if #names == SCHEDULES_PER_PART then
      apply_part(pass, names, no_definitions)
      names = {}
      -- Frees this part's strings before the next is read.
      collectgarbage()
    end
  end
  apply_part(pass, names, no_definitions)
end

-- Makes all schedules match these sets, of which the first has the highest rank.
-- Returns the name of any declared schedule, or an empty text if there is none.
local function apply_sets(pass, sets)
  local declared = {}
  local undeclared = existing_names(pass)
  for _, set in ipairs(sets) do apply_set(pass, set, declared, undeclared) end
  retire_undeclared(pass, undeclared)
  return next(declared) or ''
end
