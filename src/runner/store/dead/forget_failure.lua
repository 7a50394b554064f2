-- Deletes the `Failed` result of a dead task that has too many fields for a script to requeue.
-- KEYS: records, expiries.
-- ARGV: the task's id.
--#include "../includes/access.lua"
--#include "failed_results.lua"

local records, expiries = KEYS[1], KEYS[2]
local task_id = ARGV[1]

if redis.pcall('EXISTS', records) ~= 1 then return end
-- The caller's `XADD` comes next. A full server refuses that, and the task must then keep its result.
check_memory(expiries)

if not find_failures(records, expiries, {task_id})[task_id] then return end
forget_failures(records, expiries, {task_id})
