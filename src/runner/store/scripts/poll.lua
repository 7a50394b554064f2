-- Renews an instance's records, and checks which chores have work. A key that cannot be read counts as work, so that its
-- chore reports the error.
-- KEYS: instances, the record for Go, retries, shared delayed tasks, capacity, schedules, own delayed tasks, registry;
-- then the stream, the retries, the pause key and the limits of each queue that is served.
-- ARGV: id, host and stream, workers, for how many ms a record lasts, group, how many ms the leader looks ahead (0 for a
-- follower), whether to check the schedules (1 or 0), the caller's monotonic time in ms, the queues to register,
-- the channel that announces new ones.
-- Returns whether there may be entries to reclaim, retries to move and delayed tasks to move; digests of the capacity,
-- the schedules and the pauses; each stream's other groups; whether own delayed tasks are due; the registry;
-- whether any limit is in use.
record_for_go({KEYS[2]}, {ARGV[1], ARGV[4] / 1000})
record({KEYS[1]}, {ARGV[1], ARGV[2], ARGV[3], ARGV[4], '0'})
local time, ahead = redis.call('TIME'), tonumber(ARGV[6])
local now = time[1] * 1000 + math.floor(time[2] / 1000)

local function any(reply) return reply.err ~= nil or #reply > 0 end
local function any_due(key, score)
  return any(redis.pcall('ZRANGE', key, '-inf', string.format('%.3f', score), 'BYSCORE', 'LIMIT', 0, 1))
end
local function digest(reply) return reply.err or redis.sha1hex(cjson.encode(reply)) end

local schedules = false
if ARGV[7] == '1' then
  -- Only the schedules of live instances count, and not when they last declared them.
  local all, instances = redis.pcall('HGETALL', KEYS[6]), redis.call('HGETALL', KEYS[1])
  for i = 1, #all, 2 do
    if string.find(all[i], '^declared:') then all[i + 1] = '' end
  end
  for i = 1, #all > 0 and #instances or 0, 2 do
    local seen = tonumber(string.match(instances[i + 1], '^%d+') or 0)
    if math.abs(now - seen) <= tonumber(ARGV[4]) then all[#all + 1] = instances[i] end
  end
  -- The leader sleeps by its own clock, so it has to look again if the server's jumps.
  if #all > 0 then all[#all + 1] = math.floor((now - ARGV[8]) / 10000) end
  schedules = digest(all)
end
local may_reclaim, has_limits, paused, groups = false, false, {}, {}
for i = 9, #KEYS, 4 do
  has_limits = has_limits or redis.pcall('EXISTS', KEYS[i + 3]) == 1
  may_reclaim = may_reclaim or any(redis.pcall('XPENDING', KEYS[i], ARGV[5], '-', '+', 1)) or any_due(KEYS[i + 1], now)
  paused[#paused + 1] = redis.pcall('GET', KEYS[i + 2])
  groups[#groups + 1] = other_groups({KEYS[i]}, {ARGV[5]})
end
-- The leader reports a registry that cannot be read.
local is_registered, registry = pcall(register_queues, KEYS[8], ARGV[9], ARGV[10])
return {
  may_reclaim,
  ahead > 0 and any_due(KEYS[3], now + ahead),
  ahead > 0 and any_due(KEYS[4], (now + ahead) / 1000),
  digest(redis.pcall('HGETALL', KEYS[5])),
  schedules,
  digest(paused),
  groups,
  ahead > 0 and any_due(KEYS[7], (now + ahead) / 1000),
  is_registered and registry,
  has_limits,
}
