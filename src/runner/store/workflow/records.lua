--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"

-- A queue's records: named values that expire one by one, such as results and batches. They share one hash, since a
-- script must know its keys in advance. A sorted set has the time at which each expires.
-- The script sets `hash` and `expiries`.
local records = {DAY = 86400000}

-- In Unix ms.
function records.now()
  records.micros = records.micros or server_micros()
  return math.floor(records.micros / 1000)
end

function records.get(name)
  local value = redis.call('HGET', records.hash, name)
  return value and tonumber(redis.call('ZSCORE', records.expiries, name) or 0) > records.now() and value
end

-- Takes two lists of pairs: for how many ms from now to keep each record and its name, and the names and new values.
function records.put_all(expiries, values)
  if records.was_empty == nil then records.was_empty = redis.call('EXISTS', records.expiries) == 0 end
  local lasts, score
  for i = 1, #expiries, 2 do
    if expiries[i] ~= lasts then lasts, score = expiries[i], digits(records.now() + expiries[i]) end
    expiries[i] = score
  end
  call_in_parts('ZADD', records.expiries, expiries)
  call_in_parts('HSET', records.hash, values)
  records.has_changed = true
end

-- Keeps a record for this many ms from now. Without a value, it only extends that time.
function records.put(name, lasts, value) records.put_all({lasts, name}, value and {name, value} or {}) end

function records.delete(...)
  if redis.call('HDEL', records.hash, ...) == 0 then return end
  redis.call('ZREM', records.expiries, ...)
  records.has_changed = true
end

-- Wakes those who wait for a record. If the user may not publish, they find it a few seconds later.
function records.announce(name)
  records.channel = records.channel or 'taskrunner:ended:' .. records.hash
  redis.pcall('PUBLISH', records.channel, name)
end

function records.request_upkeep() redis.pcall('PUBLISH', 'taskrunner:upkeep:' .. records.hash, '') end

-- Lets both keys expire with their last record, in case no instance is left to delete it.
function records.commit()
  local last = records.has_changed and redis.call('ZRANGE', records.expiries, -1, -1, 'WITHSCORES') or {}
  if not last[1] then return end
  -- An instance needs a moment to report a batch that never finished.
  local lasts = last[2] - records.now() + (string.find(last[1], '^final:') and 10000 or 0)
  for _, key in ipairs({records.hash, records.expiries}) do redis.pcall('PEXPIRE', key, digits(lasts)) end
  if records.was_empty then records.request_upkeep() end
end
