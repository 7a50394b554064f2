-- What `endings.add` needs to cancel a task, for each place in which one can wait.
--#include "../includes/messages.lua"
--#include "../includes/sets.lua"

-- Without a set, the member has been removed already.
local function delayed_task(set, member)
  local head = parse_head(member)
  local tag = type(head.headers) == 'table' and head.headers['']
  return {id = type(head.id) == 'string' and head.id or '', name = head.task, tag = type(tag) == 'string' and tag or '',
    queue = type(head.target) == 'string' and head.target or nil, set = set, member = member}
end

local function failing_task(set, index, member)
  local id, fields = unpack_failing(member)
  return {id = id, fields = fields, set = set, index = index, member = member}
end

-- `pending` is the entry's XPENDING row. One that was never fetched has to be deleted, even in a stream that keeps entries.
local function entry_task(queue, task_id, entry, fields, pending)
  return {id = task_id, fields = fields, entry = entry, is_deleted = queue.deletes or not pending[1]}
end
