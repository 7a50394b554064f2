-- The start of an attempt to win the lease, which is all that a follower needs. Its caller is a table of:
--   id, ttl (ms), rank   the instance's own
--   floor                the highest token that it has seen
--   attempt              the number of this attempt
--   wait (ms)            the longest time until its next attempt
--   metadata             its metadata after a '=', or an empty string
--   name, kind           the group's
--   after_outage         whether its calls were failing a moment ago, sent as a '!' after the rank
-- In strict mode it also has the longest ttl (ms) and the number of replicas.
--#include "../../../../../lua/time.lua"
--#include "check_write.lua"
--#include "held.lua"
--#include "standbys.lua"

local function new_caller(id, ttl, floor, attempt, rank, wait, metadata, name, kind, longest, replicas)
  local after_outage = rank:sub(-1) == '!'
  return {id = id, ttl = ttl, floor = tonumber(floor), attempt = attempt, rank = after_outage and rank:sub(1, -2) or rank,
    wait = tonumber(wait), after_outage = after_outage, metadata = metadata, name = name, kind = kind,
    longest = tonumber(longest), replicas = tonumber(replicas)}
end

-- Shortens the lease to the ttl with which its holder renews it, or to the longest ttl if it is parked. By then its
-- holder's own deadline has passed. More time is left only if the server's clock was set back or somebody removed the
-- expiry; after a crash of the holder, nobody could lead in all that time. A Go instance records no ttl.
local function shorten(lease, term_key, holder)
  local term = redis.call('HMGET', term_key, 'holder', 'ttl', 'longest', 'until')
  local limit = tonumber(term[is_parked(holder) and 3 or 2])
  local left = redis.call('PTTL', lease)
  if term[1] ~= holder or not limit or (left >= 0 and left <= limit) then return end
  redis.call('PEXPIRE', lease, digits(limit))
  if term[4] then redis.call('HSET', term_key, 'until', digits(server_millis() + limit)) end
end

-- Records the caller as a standby, and says who holds the lease. A failure to record it must not stop the election.
-- If the leader seeks a volunteer, the reply is wrapped in a list, after 'locked_out' and the request.
local function stand_by(lease, term_key, caller, holder)
  local reply = held(lease, term_key, holder)
  local left, ttl = reply[3], tonumber(reply[7])
  -- The reply already shows that almost every lease is short enough.
  if not ttl or left < 0 or left > ttl then
    shorten(lease, term_key, holder)
    reply = held(lease, term_key, holder)
  end
  local ok, request = pcall(record_standby, term_key, caller, reply[3])
  return ok and request and {'locked_out', request, reply} or reply
end

-- Returns the script's reply if another instance holds the lease. Otherwise it returns nil and the lease's value.
local function follow(lease, term_key, caller)
  local refused = check_write(term_key)
  if refused then return refused end

  local holder = redis.call('GET', lease)
  local is_parked_by_us = caller.replicas and holder == 'hold/' .. caller.id
  if not holder or holder == caller.id or is_parked_by_us then return nil, holder end
  return stand_by(lease, term_key, caller, holder)
end
