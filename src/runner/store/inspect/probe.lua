-- Reads what a queue's statistics leave out, in bounded samples.
-- KEYS: retries, own delayed tasks, delayed tasks of workflows, outbox, expiries of the records, schedules.
-- Returns the time in Unix ms; for each of the first four keys its size and its first score; the names and expiries of
-- unfinished batches; the names of some declared schedules; and whether there are stored ones (1 or 0).
--#include "../../../lua/time.lua"

local set_keys, expiries, schedules = {unpack(KEYS, 1, 4)}, KEYS[5], KEYS[6]

local now, SAMPLE = server_millis(), 500
local sets, batches, names = {}, {}, {}
for i = 1, 4 do
  local first = redis.call('ZRANGE', set_keys[i], 0, 0, 'WITHSCORES')[2]
  -- Fewer users may call ZCARD.
  local count = first and redis.pcall('ZCARD', set_keys[i]) or 0
  sets[i] = {type(count) == 'number' and count or 1, first or false}
end

local function add_batches(...)
  local found = redis.call('ZRANGE', expiries, ...)
  for i = 1, #found, 2 do
    if string.sub(found[i], 1, 6) == 'final:' then batches[#batches + 1] = {string.sub(found[i], 7), found[i + 1]} end
  end
  return #found == 2 * SAMPLE
end
-- Other records lie among the batches, so these ranges begin with the batches that have just become suspect.
if add_batches(digits(now), '+inf', 'BYSCORE', 'LIMIT', 0, SAMPLE, 'WITHSCORES') then
  add_batches(digits(now + OPEN_BATCH_LASTS_MS - 600000), digits(now), 'BYSCORE', 'REV', 'LIMIT', 0, SAMPLE, 'WITHSCORES')
  add_batches(digits(now + SEALED_BATCH_LASTS_MS - 60000), digits(now + OPEN_BATCH_LASTS_MS), 'BYSCORE', 'REV', 'LIMIT', 0, SAMPLE, 'WITHSCORES')
end

local has_stored = false
if redis.call('EXISTS', schedules) == 1 then
  has_stored = redis.pcall('HMGET', schedules, 'stored')[1]
  -- Without the permission for it, the schedules are read in full.
  local found = redis.pcall('HSCAN', schedules, 0, 'MATCH', 'done:*', 'COUNT', 4 * SAMPLE)
  for i = 1, found[2] and #found[2] or 0, 2 do names[#names + 1] = string.sub(found[2][i], 6) end
  if found.err then names = false end
end
return {digits(now), sets, batches, names, has_stored and 1 or 0}
