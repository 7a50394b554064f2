-- Plans the term that an attempt would begin, and writes it. Nothing here touches the lease. follow.lua describes a caller.
-- A planned term is a table of:
--   token    its fencing token
--   since    when it begins, in µs and as text
--   now_ms   the same time, in ms and as a number
--   last     the term key's fields before this attempt
-- A *term* is one instance's time as the leader. A *standby* waits to lead, and has an entry in a slot of the hash `term_key`.
--#include "../../../../../lua/time.lua"
--#include "held.lua"
--#include "slots.lua"
--#include "term_began.lua"
--#include "term_key.lua"

-- Whether the term key already records this attempt of the caller, or a later one. The caller no longer waits for such an
-- attempt's reply, so it would not know that it had won.
local function is_outdated(caller, last)
  local is_own = last.holder == caller.id or last.holder == parked_by(caller.id)
  return is_own and tonumber(caller.attempt) <= (tonumber(last.attempt) or 0)
end

-- Returns the new term's fencing token, or nil and the reason why there is none.
-- The token exceeds `last_token` (text) and `floor`. It is at least the time, so that tokens still rise after a loss of data.
local function next_token(term_key, last_token, floor, now_us)
  -- Lua's numbers are exact up to 2^53 - 1. Tokens above that could repeat.
  local limit = TOKEN_LIMIT
  if not last_token:find('^%d+$') or tonumber(last_token) >= limit then
    return nil, 'field token of ' .. term_key .. ' is not a number below 2^53 - 1; '
      .. 'set it to the last token in use, or delete the field if that is lost'
  end

  local token = math.max(last_token + 1, now_us, floor + 1)
  if token >= limit then
    return nil, 'no token below 2^53 - 1 is left for ' .. term_key .. '; '
      .. 'set its field token to the last token in use, and restart instances that saw a larger one'
  end
  return digits(token)
end

-- Returns the fields that describe the latest term.
local function read_last_term(term_key)
  return read_fields(term_key, {'token', 'holder', 'since', 'ttl', 'attempt', 'terms', 'runs', 'ranked', 'unstable', 'floor',
    'until', 'won_on', 'lost_at', 'created', 'taken_back', 'waited', 'acknowledged', 'lineage', 'replicas', 'longest'})
end

-- Returns the term that the caller would begin, or nil and the script's reply if it cannot begin one. Writes nothing.
local function plan_term(term_key, caller)
  local last = read_last_term(term_key)
  if is_outdated(caller, last) then return nil, {'ghost'} end

  local now_us = server_micros()
  -- The token must exceed the highest that the caller has seen, and any minimum that raise_floor.lua has recorded.
  local floor = math.max(caller.floor, tonumber(last.floor) or 0)
  local token, problem = next_token(term_key, last.token or '0', floor, now_us)
  if not token then return nil, redis.error_reply('INVALID ' .. problem) end

  return {token = token, since = digits(now_us), now_ms = math.floor(now_us / 1000), last = last}
end

-- Deletes the entry of a caller that wins, and the expired ones. Returns how many standbys remain.
local function remove_standby(term_key, caller, now)
  -- The election of a shard records no standbys.
  if caller.kind == 'shards' then return 0 end
  local entries = read_slots(term_key)
  clear_slots(term_key, drop_expired(entries, now))

  local count = 0
  for at = 1, #entries do
    if entries[at] then count = count + 1 end
  end

  local own = find_slot(entries, caller.id)
  if not own then return count end
  clear_slots(term_key, {own})
  return count - 1
end

-- Records the settings of a *strict* leader, which also needs a quorum of replicas. Any other leader deletes
-- the fields of strict mode, so that the next strict instance waits for the longest ttl before it leads.
local function write_strictness(term_key, caller, last)
  if caller.replicas then
    redis.call('HSET', term_key, 'replicas', caller.replicas, 'longest', digits(caller.longest))
  elseif last.acknowledged or last.lineage or last.replicas or last.longest then
    redis.call('HDEL', term_key, 'acknowledged', 'lineage', 'syncs', 'replicas', 'longest')
  end
end

-- Records the caller as the leader: deletes its standby entry, adds its term to the history, and makes that term the latest.
local function write_term(term_key, caller, term)
  -- A damaged record must not stop the election.
  local ok, standbys = pcall(remove_standby, term_key, caller, term.now_ms)
  if not ok then standbys = 0 end
  pcall(record_term, term_key, caller, term.last, term.token, term.since, standbys)

  redis.call('HSET', term_key, 'token', term.token, 'holder', caller.id, 'since', term.since,
    'ttl', caller.ttl, 'attempt', caller.attempt)
  write_strictness(term_key, caller, term.last)
  if caller.metadata then redis.call('HSET', term_key, 'metadata', caller.metadata, 'metadata_by', caller.id) end
end
