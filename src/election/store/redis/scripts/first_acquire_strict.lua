-- A session's first attempt: does what acquire_strict.lua does, and reads the eviction policy.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/attempt.lua describes.
--#include "includes/attempt.lua"
--#include "includes/park.lua"
--#include "includes/eviction.lua"

local lease, term_key = unpack(KEYS)
local id, ttl, floor, attempt, longest, replicas, rank, wait, metadata, name, kind, after_outage = unpack(ARGV)

local caller = {id = id, ttl = ttl, floor = floor, attempt = attempt, rank = rank, wait = wait, metadata = metadata,
  name = name, kind = kind, after_outage = after_outage == '1', longest = longest, replicas = replicas}
return with_eviction_policy(acquire(lease, term_key, caller, park))
