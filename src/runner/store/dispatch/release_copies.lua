-- Gives copies of idempotency keys the end of their window as an expiry, and stops listing them. That deletes an ended one.
-- KEYS: those of `fence`; then the sorted set of the copies' ends, and the copies.
-- ARGV: those of `fence`; then whether to release those that have not ended too (1 or 0), and each copy's digest.
-- Returns how many it has released.
--#include "../../../lua/time.lua"
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local ends, copies = KEYS[3], {unpack(KEYS, 4)}
local releases_all, digests = ARGV[4] == '1', {unpack(ARGV, 5)}

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local now, released = server_millis(), {}
for i, digest in ipairs(digests) do
  -- A dispatch may have begun another window since the caller has read the set.
  local ends_at = tonumber(redis.call('ZSCORE', ends, digest))
  if ends_at and (releases_all or ends_at <= now) then
    redis.call('PEXPIRE', copies[i], digits(ends_at - now))
    table.insert(released, digest)
  end
end
if #released > 0 then redis.call('ZREM', ends, unpack(released)) end
return #released
