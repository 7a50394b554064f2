-- Acknowledges entries whose tasks have failed, and keeps the tasks in a sorted set until their next attempt is due. One
-- without a delay goes straight back to the stream.
-- KEYS: those of `queue`; then the lock of each unique task.
-- ARGV: those of `queue`; then the channel on which to notify the leader (empty if no task is due soon), then for each
-- entry: its id; its consumer and its number of deliveries, which show that nobody else has it; after how many ms it is
-- due; its member of the set; how many of the entry's values the server has to copy into that member; the value of its
-- lock, and for how many ms that lasts from now on (both empty if it has no lock);
-- whether it has postponed itself (1 or 0).
-- Returns the ids of the entries that were deleted from the stream before.
--#include "../../../lua/time.lua"
--#include "../coalesce/key.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_member.lua"
--#include "../limits/opened.lua"
--#include "../settle/end.lua"
--#include "../workflow/tags.lua"

local queue = new_queue(KEYS, ARGV)
local lock_keys, channel, values = slice(KEYS, OWN), ARGV[6], slice(ARGV, 7)

local endings, retries, retries_index = open_endings(queue, lock_keys), queue.retries, queue.retries_index
local stream, group, deletes = queue.stream, queue.group, queue.deletes
-- Rounded up, since a task must not run early.
local now, limits = math.ceil(server_micros() / 1000), used_limits(queue)
-- Entries that fail together are usually neighbours, so one call finds most of them.
local known = {}
for _, row in ipairs(redis.call('XPENDING', stream, group, values[1], '+', math.floor(#values / 9))) do known[row[1]] = row end

local failed, deleted, next_lock = {}, {}, 1
for i = 1, #values, 9 do
  local entry, consumer, deliveries, delay, member, copied, value, lasts, postpones = unpack(values, i, i + 8)
  deliveries, delay, copied, postpones = tonumber(deliveries), tonumber(delay), tonumber(copied), postpones == '1'
  local lock = value ~= '' and lock_keys[next_lock]
  if lock then next_lock = next_lock + 1 end
  local pending = known[entry] or redis.call('XPENDING', stream, group, entry, entry, 1)[1]
  -- Otherwise an earlier call has done this, and its reply was lost; or the entry was taken over.
  if pending and pending[2] == consumer and pending[4] == deliveries then
    local id, fields, why = unpack_retry_member(member)
    local stored = copied > 0 and redis.call('XRANGE', stream, entry, entry)[1]
    if stored then
      local last = fields
      fields = {unpack(stored[2], 1, copied)}
      for _, text in ipairs(last) do fields[#fields + 1] = text end
      member = pack_retry_member(id, fields, why)
    elseif copied > 0 then
      deleted[#deleted + 1], member = entry, nil
    end
    -- The instance may not have heard of a cancellation in time.
    local is_gone = not member or endings.has_cancelled() and endings.is_cancelled(id, tag_of(fields))
    local lane, record = coalescing_lane(limits, id)
    if lane and postpones and not is_gone then lane.postponed_until = 1000 * (now + delay) end
    if is_gone or lane and is_superseded(record, line_of_key(limits, lane)) then
      endings.add({id = id, outcome = is_gone and 'cancelled' or 'replaced', fields = fields, entry = entry, is_deleted = deletes})
    else
      endings.leave_stream(id, entry, deletes)
      failed[#failed + 1] = {id, fields, member, delay, lock and {lock, value, lasts}, lane or false}
    end
  end
end
endings.check()
check_access(retries, 'ZADD')

local added, indexed, appended, scores = {}, {}, {}, {}
for _, task in ipairs(failed) do
  local id, fields, member, delay, lock, coalesces = unpack(task)
  local entry = delay == 0 and try_append(queue, next_id(queue), unpack(fields))
  if type(entry) == 'string' then
    push_pair(appended, id, entry)
  else
    entry, scores[delay] = nil, scores[delay] or digits(now + delay)
    push_pair(added, scores[delay], member)
    if coalesces or delay >= SHORT_DELAY then push_pair(indexed, scores[delay], id) end
  end
  if limits then limits.task_failed(id, now + delay, entry) end
  -- The lock may have expired while the task ran. If it cannot be set, the task is kept all the same.
  if lock and (redis.pcall('GET', lock[1]) or lock[2]) == lock[2] then redis.pcall('SET', lock[1], lock[2], 'PX', lock[3]) end
end
call_in_parts('ZADD', retries, added)
endings.commit()
if indexed[1] then redis.pcall('ZADD', retries_index, unpack(indexed)) end
if appended[1] and is_longer(stream, LONG_STREAM) then index_entries(queue.index, stream, appended) end
-- If the user may not publish, the leader finds the tasks at its next look.
if added[1] and channel ~= '' then redis.pcall('PUBLISH', channel, 'retry') end
return deleted
