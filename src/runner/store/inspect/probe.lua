-- Reads what a queue's statistics leave out, in bounded samples.
-- A *batch* is a set of tasks, with a final task that runs after them. It is *open* while tasks can be added, and then *sealed*.
-- Batches are stored among other named *records*, and a sorted set has the records' names by expiry.
-- KEYS: retries, own delayed tasks, delayed tasks of workflows, outbox, expiries of the records, schedules.
-- Returns the time in Unix ms; for each of the first four keys its size and its first score; the names and expiries of
-- unfinished batches; the names of some declared schedules; and whether there are stored ones (1 or 0).
--#include "../../../lua/time.lua"
--#include "../schedules/fields.lua"

local set_keys, expiries, schedules = {unpack(KEYS, 1, 4)}, KEYS[5], KEYS[6]

-- A batch may be stuck once it has not changed for this long.
local OPEN_SUSPECT_AFTER_MS = 600000
local SEALED_SUSPECT_AFTER_MS = 60000

-- Returns a list with a sorted set's size and its lowest score, which is false if the set is empty.
local function describe_set(key)
  local lowest_score = redis.call('ZRANGE', key, 0, 0, 'WITHSCORES')[2]
  if not lowest_score then return {0, false} end

  local size = redis.pcall('ZCARD', key)
  -- Some users may not call ZCARD. The set has at least the member that was just read.
  if type(size) ~= 'number' then size = 1 end
  return {size, lowest_score}
end

-- Adds the id and the expiry of each unfinished batch among `records`, which has names and expiries in turn.
local function collect_batches(batches, records)
  for i = 1, #records, 2 do
    local name, expiry = records[i], records[i + 1]
    -- Only an unfinished batch has a record of its final task.
    local id = string.match(name, '^final:(.*)')
    if id then table.insert(batches, {id, expiry}) end
  end
end

-- Returns a sample of the records that expire between two times, the latest first, as names and expiries in turn.
local function sample_backwards(latest, earliest)
  return redis.call('ZRANGE', expiries, digits(latest), digits(earliest), 'BYSCORE', 'REV',
    'LIMIT', 0, SAMPLE_BUDGET_RECORDS, 'WITHSCORES')
end

-- Returns the ids and expiries of some unfinished batches.
local function sample_batches(now)
  local batches = {}
  local first_records = redis.call('ZRANGE', expiries, digits(now), '+inf', 'BYSCORE',
    'LIMIT', 0, SAMPLE_BUDGET_RECORDS, 'WITHSCORES')
  collect_batches(batches, first_records)
  local has_read_all = #first_records < 2 * SAMPLE_BUDGET_RECORDS
  if has_read_all then return batches end

  -- Other records may have filled that sample. So two more start at the open and at the sealed batches that have been unchanged
  -- just long enough to look stuck. Each change renews a batch's expiry: one that changed now would have one of these.
  local open_expiry = now + OPEN_BATCH_LASTS_MS
  local sealed_expiry = now + SEALED_BATCH_LASTS_MS
  collect_batches(batches, sample_backwards(open_expiry - OPEN_SUSPECT_AFTER_MS, now))
  collect_batches(batches, sample_backwards(sealed_expiry - SEALED_SUSPECT_AFTER_MS, open_expiry))
  return batches
end

-- Returns the names of some declared schedules, or false if the user may not scan. The caller then reads them in full.
local function sample_schedule_names()
  -- A schedule has several fields in the hash. Matching only `done:<name>` finds each schedule once.
  local reply = redis.pcall('HSCAN', schedules, 0, 'MATCH', done_field('*'), 'COUNT', SAMPLE_BUDGET_FIELDS)
  if reply.err then return false end

  local fields_and_values = reply[2]
  local names = {}
  for i = 1, #fields_and_values, 2 do
    local _, name = split_field(fields_and_values[i])
    table.insert(names, name)
  end
  return names
end

local now = server_millis()
local sets = {}
for i, key in ipairs(set_keys) do sets[i] = describe_set(key) end
local batches = sample_batches(now)

local names = {}
local has_stored = false
if redis.call('EXISTS', schedules) == 1 then
  has_stored = redis.pcall('HMGET', schedules, MARKER_FIELD)[1]
  names = sample_schedule_names()
end
return {digits(now), sets, batches, names, has_stored and 1 or 0}
