-- Resets the idle time of a consumer's entries, so that no other instance reclaims them.
-- KEYS: stream.
-- ARGV: group, consumer; then for each entry its id and, if another server
-- may have delivered it, its number of deliveries and its digest (either can be empty); and its start: 0 for none, 2 for that
-- of a task with an expiry, else 1.
-- Returns for each the name of a `Holding`.
--#include "../includes/streams.lua"

local key = KEYS[1]
local group, consumer = ARGV[1], ARGV[2]

local stream = nil
-- Whether the id names another task here, or may yet do so.
local function is_foreign(id, digest)
  stream = stream or queue_stream(key, group)
  if is_before(stream.delivered, id) then return true end
  local entry = digest ~= '' and redis.call('XRANGE', key, id, id)[1]
  return entry and redis.sha1hex(table.concat(entry[2])) ~= digest
end

local function check(id, deliveries, digest, start)
  if deliveries and is_foreign(id, digest) then return 'foreign' end
  local row = redis.call('XPENDING', key, group, id, id, 1)[1]
  if not row or row[2] ~= consumer then return 'lost' end
  local delivery = deliveries or row[4]
  if row[4] == 0 and delivery == 1 and start == '2' then
    -- A failover has lost the start of a task that can expire. For any other task, a stop has cleared the count.
    return redis.call('XCLAIM', key, group, consumer, 0, id, 'RETRYCOUNT', 1, 'JUSTID')[1] and 'held' or 'deleted'
  end
  -- A delivery may not be counted until its task starts.
  if row[4] ~= delivery and (start ~= '0' or row[4] ~= delivery - 1) then return 'lost' end
  return redis.call('XCLAIM', key, group, consumer, 0, id, 'JUSTID')[1] and 'held' or 'deleted'
end

local found = {}
for i = 3, #ARGV, 4 do found[#found + 1] = check(ARGV[i], tonumber(ARGV[i + 1]), ARGV[i + 2], ARGV[i + 3]) end
return found
