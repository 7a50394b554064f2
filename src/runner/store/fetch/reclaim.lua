-- Claims pending entries for a consumer: first those that were handed back or wait for a task that its instance knows,
-- then those that have been idle for the reclaim delay. It does not read them.
-- Only a first delivery is counted here. A later one counts once its task starts, see `count_delivery.lua`.
--
-- An *instance* is a running process, with a consumer of its own. An entry's *holder* is the consumer for which it is pending.
-- Some holders are only names under which entries wait: entries that an instance has handed back, entries whose task it does not
-- know, and *suspects*, which were running during several crashes.
--
-- Only one consumer at a time searches through all pending entries, 1000 per call. The key `search` has the id at which
-- the search continues, and the consumer. It expires if that consumer stops searching.
--
-- KEYS: stream, search, the record of `outage.lua`.
-- ARGV: group, consumer, reclaim delay in ms, most entries, for how many ms the search belongs to this consumer, for
-- how many ms more an entry waits whose task is unknown, the number of deliveries after which an entry may count as
-- having waited long enough, the prefix of the consumers under which entries wait for an instance that knows their
-- task, the consumers whose entries this instance takes at once (one per line, the last for entries that were handed
-- back), how many more idle entries it takes, the channel that announces entries which were handed back, the consumer
-- of the waiting suspects if it takes one of those, the grace after an outage, and for how long the instance
-- is running, both in ms.
-- Returns a list of {id, number of this delivery, whether the entry has waited long enough for an instance that knows
-- its task (1 or 0)}; the ids of entries that were deleted from the stream and are no longer pending; whether those
-- consumers have more; after how many ms to look again, or nil if that is up to another consumer; and the Unix ms at which
-- a possible outage began, if an entry was left to its instance only because of that.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/claims.lua"
--#include "outage.lua"

local stream, search, last_look = KEYS[1], KEYS[2], KEYS[3]
local group, consumer, delay, most, lease = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])
local patience, enough_deliveries, unknown_prefix, taken_from = tonumber(ARGV[6]), tonumber(ARGV[7]), ARGV[8], ARGV[9]
local most_idle, channel, suspects = tonumber(ARGV[10]), ARGV[11], ARGV[12]
local times = {longest_gap = lease, grace = tonumber(ARGV[13]), running = tonumber(ARGV[14])}

local left = most
-- A redelivered entry is reclaimed this much earlier. Its holder counts on it for only nine tenths of the delay.
local head_start = math.min(math.floor(delay / 25), 200)
check_access(stream, 'XACK')
local now = server_millis()
local by_holder = redis.call('XPENDING', stream, group)[4] or {}
local excused, grace_pause = note_look(last_look, now, times, #by_holder > 0)

-- Whether a consumer belongs to an instance. The names under which entries only wait start with `<group>:`.
local function is_instance(holder) return string.sub(holder, #group + 1, #group + 1) ~= ':' end

local claimed, deleted = {}, {}

-- Claims an entry that has had `count` deliveries. Lists it in `claimed`, or in `deleted` if the stream no longer has it.
-- `has_waited` says that it has waited long enough for an instance that knows its task.
local function claim(id, count, has_waited)
  if not claimed[1] then check_reading(stream) end
  if #redis.call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', math.max(count, 1), 'JUSTID') == 0 then
    redis.call('XACK', stream, group, id)
    deleted[#deleted + 1] = id
    return
  end
  -- Each delivery resets the idle time, so for an entry with many deliveries the time in its id decides.
  local added = tonumber(string.match(id, '^%d+'))
  if count >= enough_deliveries and now - added >= patience then has_waited = true end
  claimed[#claimed + 1] = {id, count + 1, has_waited and 1 or 0}
  left = left - 1
end

-- Claims the entries of the consumers in `taken_from`, and at most one suspect. Returns the script's reply if those consumers
-- have more entries than the caller takes, and otherwise nil.
local function claim_waiting()
  local holders = '\n' .. taken_from .. '\n'
  -- A `holder` is {consumer, count}. An `entry` is {id, consumer, idle ms, deliveries}.
  for _, holder in ipairs(by_holder) do
    if holder[1] == suspects and left > 0 then
      local entry = redis.call('XPENDING', stream, group, '-', '+', 1, suspects)[1]
      claim(entry[1], entry[4], false)
    elseif string.find(holders, '\n' .. holder[1] .. '\n', 1, true) and not string.find(holder[1], '\n') then
      for _, entry in ipairs(redis.call('XPENDING', stream, group, '-', '+', left + 1, holder[1])) do
        if left == 0 then return {claimed, deleted, 1, false, false} end
        claim(entry[1], entry[4], false)
      end
    end
  end
end

-- Does one step of the search for entries that have been idle for the reclaim delay, and claims them. Does nothing while another
-- consumer is searching. Returns the script's reply.
local function claim_idle()
  if most + most_idle == 0 then return {claimed, deleted, 0, grace_pause or false, false} end
  left = most + most_idle - #claimed

  local from, holder = string.match(redis.call('GET', search) or '', '^(%S+) (.*)$')
  from, holder = from or '-', holder or ''
  -- A key without expiry, or with a longer one than any consumer sets, is ignored: the clock was set back, or somebody
  -- has changed the key.
  local lasts = redis.call('PTTL', search)
  if holder ~= '' and holder ~= consumer and lasts >= 0 and lasts <= lease then
    return {claimed, deleted, 0, grace_pause or false, false}
  end
  local pending = redis.call('XPENDING', stream, group, from, '+', BUDGET_ENTRIES)
  local pause, has_more, returned = grace_pause or delay, 0, string.match(taken_from, '[^\n]*$')
  local excused_since = false
  -- An `entry` is {id, consumer, idle ms, deliveries}.
  for _, entry in ipairs(pending) do
    local idle = entry[3]
    -- Either the entry was delivered just now, or the server's clock has been set back since. In the second case the idle
    -- time would stay 0 until the clock has caught up, so it is counted from now on.
    if idle == 0 then redis.call('XCLAIM', stream, group, entry[2], 0, entry[1], 'JUSTID') end
    -- An entry whose task is unknown waits `patience` ms longer. Only then does `idle` differ from `entry[3]`.
    if idle >= delay and string.sub(entry[2], 1, #unknown_prefix) == unknown_prefix then idle = idle - patience end
    -- `excused` is the ms since a possible outage began, which do not count as idle time.
    local remaining = delay + (excused or 0) - idle
    -- Go reclaims once in each reclaim delay, so an entry that it has reclaimed becomes due just when it looks again.
    if entry[4] > 1 and is_instance(entry[2]) then remaining = remaining - head_start end
    if remaining > 0 then
      pause = math.min(pause, remaining)
      if excused and idle >= delay and is_instance(entry[2]) then excused_since = now - excused end
    elseif left > 0 then
      claim(entry[1], entry[4], idle ~= entry[3])
    elseif idle == entry[3] and entry[4] <= 2 then
      -- The caller has no room, so the entry is handed back: the next free worker of any instance takes it before new entries.
      -- An entry with more deliveries is not handed back, since it could starve the new ones.
      if #redis.call('XCLAIM', stream, group, returned, 0, entry[1], 'IDLE', idle, 'JUSTID') == 0 then
        deleted[#deleted + 1] = entry[1]
      end
      if has_more == 0 then redis.pcall('PUBLISH', channel, '') end
      has_more = 1
    else
      -- Another instance may have an idle worker for this entry.
      redis.call('SET', search, entry[1] .. ' ', 'PX', lease)
      return {claimed, deleted, has_more, 0, excused_since}
    end
  end
  local is_end = #pending < BUDGET_ENTRIES
  from = is_end and '-' or '(' .. pending[BUDGET_ENTRIES][1]
  redis.call('SET', search, from .. ' ' .. consumer, 'PX', lease)
  return {claimed, deleted, has_more, is_end and pause or 30, excused_since}
end

return keep_taken(claimed, function() return claim_waiting() or claim_idle() end) or {claimed, deleted, 0, 0, false}
