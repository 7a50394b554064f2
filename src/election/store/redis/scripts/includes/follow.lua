-- All that an attempt needs if another instance holds the lease. The attempt's caller is a table of:
--   id, ttl (ms), rank   the instance's own
--   floor                the highest token that it has seen
--   attempt              the number of this attempt
--   wait (ms)            the longest time until its next attempt
--   metadata             its metadata or false, sent after a '=' or as an empty string
--   name, kind           the group's
--   after_outage         whether its calls were failing a moment ago, sent as a '!' after the rank
--   known_ttl (ms)       the longest ttl that it has, has seen or has configured
--   longest, replicas    the longest ttl (ms) and the number of replicas of strict mode, or else nil, sent as empty strings
--   late_after (ms)      how long after the lease's expiry its attempt is late, or else nil, sent as an empty string
--   is_ephemeral         whether a missing record is a new group, sent as the word 'ephemeral' or not at all
--   claim                what it takes the server for, sent last; see claim.lua
--
-- `holder` is the lease's value: the leader's id.
-- The hash `term_key` records the latest leader, and the *standbys*: the instances that wait to lead.
--#include "../../../../../lua/time.lua"
--#include "held.lua"
--#include "standbys.lua"

-- Returns the caller that a script's arguments describe.
local function new_caller(claim, id, ttl, floor, attempt, rank, wait, metadata, name, kind, known_ttl, longest,
  replicas, late_after, ephemeral)
  local after_outage = rank:sub(-1) == '!'
  if after_outage then rank = rank:sub(1, -2) end

  return {
    id = id,
    ttl = ttl,
    rank = rank,
    floor = tonumber(floor),
    attempt = attempt,
    wait = tonumber(wait),
    metadata = metadata ~= '' and metadata:sub(2),
    name = name,
    kind = kind,
    after_outage = after_outage,
    known_ttl = tonumber(known_ttl),
    longest = tonumber(longest),
    replicas = tonumber(replicas),
    late_after = tonumber(late_after),
    is_ephemeral = ephemeral == 'ephemeral',
    claim = claim
  }
end

-- Shortens the lease to the ttl with which its holder renews it, or to the longest ttl if it is parked. By then its
-- holder's own deadline has passed. More time is left only if the server's clock was set back or somebody removed the
-- expiry; after a crash of the holder, nobody could lead in all that time.
local function shorten(lease, term_key, holder)
  local id, ttl, longest, expiry = unpack(redis.call('HMGET', term_key, 'holder', 'ttl', 'longest', 'until'))
  local left = redis.call('PTTL', lease)
  local limit = tonumber(ttl)
  if is_parked(holder) then limit = tonumber(longest) end

  -- The recorded ttl may be an earlier holder's: an instance of the Go implementation takes the lease without recording one.
  if id ~= holder or not limit then return end
  if left >= 0 and left <= limit then return end

  redis.call('PEXPIRE', lease, digits(limit))
  -- The term key keeps a copy of the lease's expiry.
  if expiry then redis.call('HSET', term_key, 'until', digits(server_millis() + limit)) end
end

-- Records the caller as a standby, and returns the reply that says who holds the lease.
-- A leader whose job cannot connect to Redis leaves a request for a standby that can. The result is then
-- `{'locked_out', request, reply}`.
local function stand_by(lease, term_key, caller, holder)
  local reply = held(lease, term_key, holder)
  local left, ttl = held_times(reply)

  -- A lease must not outlast its holder's ttl. The reply usually shows that it does not, which saves the reads in `shorten`.
  local may_be_too_long = not ttl or left < 0 or left > ttl
  if may_be_too_long then
    shorten(lease, term_key, holder)
    reply = held(lease, term_key, holder)
    left = held_times(reply)
  end

  -- A failure to record the standby must not stop the election.
  local ok, request = pcall(record_standby, term_key, caller, left)
  if ok and request then return {'locked_out', request, reply} end
  return reply
end
