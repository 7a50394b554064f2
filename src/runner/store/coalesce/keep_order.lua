-- Records a refused task as keyless, unless it has a record already.
-- KEYS: the limits' keys.
-- ARGV: the task's name, its id, its entry's id, and whether it has run (1 or 0).
--#include "../includes/access.lua"
--#include "../limits/records.lua"
--#include "keyless.lua"
--#include "order.lua"

local limit_keys = {limits = KEYS[1], lanes = KEYS[2], tasks = KEYS[3], held = KEYS[4], timers = KEYS[5], checks = KEYS[6]}
local name, id, entry, has_run = ARGV[1], ARGV[2], ARGV[3], ARGV[4] == '1'

local records = limit_records(limit_keys)
if records.peek(id) then return end
check_access(limit_keys.checks, 'ZADD')

local lane = records.lane(keyless_lane(name))
lane.admitted, lane.limit.admitted, lane.limit.users = lane.admitted + 1, lane.limit.admitted + 1, lane.limit.users + 1
records.tasks[id] = {id = id, entry = entry, first_entry = entry, lanes = {lane.name}, passed = 1, order = has_run and fallback_order(id)}
records.checks[id] = records.first_check
records.save()
