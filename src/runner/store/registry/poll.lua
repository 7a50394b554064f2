-- Renews an instance's records, and checks which chores have work. A key that cannot be read counts as work, so that its
-- chore reports the error.
-- KEYS: instances, the record for Go, retries, shared delayed tasks, capacity, schedules, own delayed tasks, registry,
-- cancelled tasks, delayed tasks of workflows; then the stream, the retries, the pause key and the limits of each queue that is served.
-- ARGV: id, host and stream, workers, for how many ms a record lasts, group, how many ms the leader looks ahead (0 for a
-- follower), whether to check the schedules (1 or 0), the queues to register,
-- the channel that announces new ones, the longest pause in ms before an unreadable payload is offered again.
-- Returns whether there may be entries to reclaim, retries to move and delayed tasks to move; digests of the capacity,
-- the schedules and the pauses; each stream's other groups; whether own delayed tasks are due; the registry;
-- whether any limit is in use; a digest of the latest cancellation; whether the server is out of memory.
--#include "../../../lua/time.lua"
--#include "register_queues.lua"
--#include "instances.lua"
--#include "../includes/other_groups.lua"

local instances, go_record, shared_retries, shared_delayed, capacity, schedules_key, own_delayed, registry_key =
  unpack(KEYS, 1, 8)
local cancelled, workflow_delayed = KEYS[9], KEYS[10]
local id, where, workers, lasts, group, ahead = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), ARGV[5], tonumber(ARGV[6])
local checks_schedules, queues, channel, longest_offer = ARGV[7] == '1', ARGV[8], ARGV[9], tonumber(ARGV[10])

-- Before the first write, after which a full server refuses nothing.
local refusal = redis.pcall('ZADD', cancelled, 'XX', 0, '')
local is_full = type(refusal) == 'table' and string.find(refusal.err, 'OOM command', 1, true) ~= nil
record_for_go(go_record, id, math.floor(lasts / 1000))
record_instance(instances, id, where, workers, lasts)
local now = server_millis()

local function any(reply) return reply.err ~= nil or #reply > 0 end
local function any_due(key, score)
  return any(redis.pcall('ZRANGE', key, '-inf', string.format('%.3f', score), 'BYSCORE', 'LIMIT', 0, 1))
end
local function digest(reply) return reply.err or redis.sha1hex(cjson.encode(reply)) end

local schedules = false
if checks_schedules then
  -- The leader's look is cheap, and finds out what has changed. Without any schedules it needs none.
  schedules = redis.pcall('EXISTS', schedules_key) == 0 and '' or digits(now)
end
local may_reclaim, has_limits, paused, groups = false, false, {}, {}
for i = 11, #KEYS, 4 do
  local stream, retries, pause_key, limits = unpack(KEYS, i, i + 3)
  has_limits = has_limits or redis.pcall('EXISTS', limits) == 1
  may_reclaim = may_reclaim or any(redis.pcall('XPENDING', stream, group, '-', '+', 1)) or any_due(retries, now + longest_offer)
  paused[#paused + 1] = redis.pcall('GET', pause_key)
  groups[#groups + 1] = other_groups(stream, group)
end
-- The leader reports a registry that cannot be read.
local is_registered, registry = pcall(register_queues, registry_key, queues, channel)
return {
  may_reclaim,
  ahead > 0 and any_due(shared_retries, now + ahead),
  ahead > 0 and any_due(shared_delayed, (now + ahead) / 1000),
  digest(redis.pcall('HGETALL', capacity)),
  schedules,
  digest(paused),
  groups,
  ahead > 0 and (any_due(own_delayed, (now + ahead) / 1000) or any_due(workflow_delayed, (now + ahead) / 1000)),
  is_registered and registry,
  has_limits,
  digest(redis.pcall('ZRANGE', cancelled, -1, -1, 'WITHSCORES')),
  is_full,
}
