--#include "../../../lua/time.lua"
--#include "../includes/emptied.lua"
--#include "../includes/lists.lua"
--#include "../includes/persist.lua"

local DAY = 86400000

-- The record that counts the unfinished batches, and the records about unfinished tasks. It outlasts them all.
local UNFINISHED = 'unfinished'

local function request_upkeep(hash) redis.pcall('PUBLISH', 'taskrunner:upkeep:' .. hash, '') end

-- A queue's records: named values that expire one by one, such as results and batches. They share one hash, since a
-- script must know its keys in advance. A sorted set has the time at which each expires.
local function open_records(hash, expiry_set)
  local records = {}

  -- In Unix ms.
  function records.now()
    records.micros = records.micros or server_micros()
    return math.floor(records.micros / 1000)
  end

  function records.get(name)
    local value = call_or(false, 'HGET', hash, name)
    return value and tonumber(redis.call('ZSCORE', expiry_set, name) or 0) > records.now() and value
  end

  -- Takes two lists of pairs: for how many ms from now to keep each record and its name, and the names and new values.
  function records.put_all(expiries, values)
    if records.was_empty == nil then records.was_empty = redis.call('EXISTS', expiry_set) == 0 end
    local lasts, score
    for i = 1, #expiries, 2 do
      if expiries[i] ~= lasts then lasts, score = expiries[i], digits(records.now() + expiries[i]) end
      expiries[i] = score
    end
    call_in_parts('ZADD', expiry_set, expiries)
    call_in_parts('HSET', hash, values)
    records.has_changed = true
  end

  -- Keeps a record for this many ms from now. Without a value, it only extends that time.
  function records.put(name, lasts, value) records.put_all({lasts, name}, value and {name, value} or {}) end

  -- Returns how many of them existed.
  function records.delete(...)
    local count = call_or(0, 'HDEL', hash, ...)
    if count > 0 then
      redis.call('ZREM', expiry_set, ...)
      records.has_changed = true
    end
    return count
  end

  -- Wakes those who wait for a record. If the user may not publish, they find it a few seconds later.
  function records.announce(name)
    records.channel = records.channel or 'taskrunner:ended:' .. hash
    redis.pcall('PUBLISH', records.channel, name)
  end

  -- Adds to the record `UNFINISHED`, and keeps it for as long as anything that it counts can last from now.
  function records.count_unfinished(change)
    local count = tonumber(records.get(UNFINISHED) or 0) + change
    if count > 0 then records.put(UNFINISHED, SEALED_BATCH_LASTS_MS, digits(count)) else records.delete(UNFINISHED) end
  end

  -- Stores a record about the runs of an unfinished task, such as its checkpoint.
  function records.put_run(name, value)
    records.count_unfinished(records.get(name) and 0 or 1)
    records.put(name, RUN_RECORD_LASTS_MS, value)
  end

  -- Deletes such records, once their tasks have ended.
  function records.delete_runs(...)
    local count = records.delete(...)
    if count > 0 then records.count_unfinished(-count) end
  end

  -- Lets both keys expire with their last record, in case no instance is left to delete it. But Redis may evict a key that has
  -- an expiry, so they get none while an unfinished task or batch needs them.
  function records.commit()
    local last = records.has_changed and call_or({}, 'ZRANGE', expiry_set, -1, -1, 'WITHSCORES') or {}
    if not last[1] then return end
    local is_needed = records.get(UNFINISHED)
    -- An instance needs a moment to report a batch that never finished.
    local lasts = last[2] - records.now() + ((is_needed or string.find(last[1], '^final:')) and 10000 or 0)
    for _, key in ipairs({hash, expiry_set}) do
      if not (is_needed and persist(key)) then redis.pcall('PEXPIRE', key, digits(lasts)) end
    end
    if records.was_empty then request_upkeep(hash) end
  end
  return records
end
