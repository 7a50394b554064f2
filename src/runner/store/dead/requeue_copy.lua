-- Adds the task of a dead letter that is in another slot, even on a full server, and deletes its `Failed` result.
-- KEYS: stream, its index, the coalescing keys that have dead letters, records, their expiries.
-- ARGV: a seed for ids, whether a superseded letter stays (1 or 0), the letter's id, its task's id, its fields and values.
-- Returns whether it was added.
--#include "../coalesce/dead_keys.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "failed_results.lua"

local queue, index, dead_keys = {stream = KEYS[1], seed = ARGV[1]}, KEYS[2], KEYS[3]
local records, expiries = KEYS[4], KEYS[5]
local skips_superseded, letter, task_id, fields = ARGV[2] == '1', ARGV[3], ARGV[4], slice(ARGV, 5)

local has_keys = redis.pcall('ZRANGE', dead_keys, 0, 0)[1]
if has_keys and skips_superseded and is_superseded_letter(dead_keys, letter) then return 0 end
local has_failed = find_failures(records, expiries, {task_id})
-- This first write changes nothing, but lets a full server accept the task.
check_access(queue.stream, 'XDEL')

local entry = try_append(queue, next_id(queue), unpack(fields))
if entry.err then return entry end
if has_failed[task_id] then forget_failures(records, expiries, {task_id}) end
index_entries(index, queue.stream, {task_id, entry})
return 1
