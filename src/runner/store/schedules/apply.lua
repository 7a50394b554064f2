-- One pass through all declared schedules, which gives each its winning definition or retires it. The table `pass` has:
--   schedules, declarations  the drafts of the two hashes
--   now                      the time in Unix ms
--   starting_since           if the caller is starting, the time of its instance record
--   wakes_leader             set by the pass, if a schedule has started afresh or was revived
--
-- A *set* has the definitions that one instance declares in its code. A *retired* schedule keeps its state, but does not run.
-- A *draft* is a hash's copy in memory: `values[kind][name]` reads a field, and `put` queues a change (nil deletes the field).
--#include "declarations.lua"
--#include "drafts.lua"
--#include "fields.lua"

-- How many schedules, or bytes of them, are in memory at a time. Redis 6.2 hashes just a sample of a long string, and so
-- compares each new one with all similar ones that it has.
local SCHEDULES_PER_PART = 250
local BYTES_PER_PART = 50000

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
  if not schedules.values.declared[name] then put(schedules, 'declared', name, pass.now) end
end

-- Stops a schedule that no instance declares, unless it is retired already.
local function retire(pass, name)
  if not pass.schedules.values.declared[name] then return end
  put(pass.schedules, 'retired', name, pass.now)
  put(pass.schedules, 'declared', name, nil)
end

-- Gives a schedule its definition, or retires it if that is nil. Then lists it among the existing ones, unless it is gone.
local function apply_schedule(pass, name, definition)
  if definition then activate(pass, name, definition) else retire(pass, name) end

  local exists = pass.schedules.values.timing[name]
  put(pass.declarations, 'written', name, exists and FLAG_SET)
end

-- Reads the schedules with these names, applies their definitions, and saves the changes. `definitions` is by name.
local function apply_part(pass, names, definitions)
  if #names == 0 then return end
  -- Starting from empty values drops the previous part from memory.
  pass.schedules.values = group_by_kind({})
  read_declared_schedules(pass.schedules.key, names, pass.schedules.values)

  for _, name in ipairs(names) do apply_schedule(pass, name, definitions[name]) end
  save_drafts(pass.schedules, pass.declarations)
end

-- Returns a table whose keys are the names of all existing schedules.
local function existing_names(pass)
  local written = pass.declarations.values.written
  local names = {}
  -- The declarations may have expired, and format 2 has none.
  if not next(written) then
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
    apply_part(pass, names, definitions)

    position = next_position
    -- Frees this part's strings before the next is decoded. Many similar strings slow Redis 6.2 down.
    if position then collectgarbage() end
  until not position
end

-- Retires the schedules that are in no set, part by part.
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
