-- The `Failed` results of dead tasks. A requeue deletes them in the script that moves the tasks, so that callers wait for the
-- new run even if the reply is lost.
--#include "../includes/access.lua"

local function result_name(task_id) return 'result:' .. task_id end

-- Returns the set of those task ids that have a `Failed` result. If there are any, it checks that they can be deleted.
local function find_failures(records, expiries, task_ids)
  local has_failed = {}
  -- An ACL from before there were results lacks EXISTS.
  if redis.pcall('EXISTS', records) ~= 1 then return has_failed end

  for _, task_id in ipairs(task_ids) do
    local result = redis.call('HGET', records, result_name(task_id))
    if result and string.find(result, '^dead ') then has_failed[task_id] = true end
  end
  if next(has_failed) then
    check_access(records, 'HDEL')
    check_access(expiries, 'ZREM')
  end
  return has_failed
end

local function forget_failures(records, expiries, task_ids)
  local names = {}
  for _, task_id in ipairs(task_ids) do table.insert(names, result_name(task_id)) end
  if #names == 0 then return end
  redis.call('HDEL', records, unpack(names))
  redis.call('ZREM', expiries, unpack(names))
end
