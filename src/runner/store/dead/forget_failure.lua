-- Deletes the `Failed` result of a dead task that has too many fields for a script to requeue.
-- KEYS: records, expiries.
-- ARGV: the task's id.
--#include "failed_results.lua"

local records, expiries = KEYS[1], KEYS[2]
local task_id = ARGV[1]

if find_failures(records, expiries, {task_id})[task_id] then forget_failures(records, expiries, {task_id}) end
