-- What `endings.add` needs to cancel a task, for each place in which one can wait.
--#include "../includes/messages.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"

-- Without a set, the member has been removed already.
local function delayed_task(set, member)
  local head = parse_head(member)
  local tag = type(head.headers) == 'table' and head.headers['']
  return {id = type(head.id) == 'string' and head.id or '', name = head.task, tag = type(tag) == 'string' and tag or '',
    queue = type(head.target) == 'string' and head.target or nil, set = set, member = member}
end

-- The member of a task that waits for a retry. Unlike `seek`, this needs no command beyond a runner's ACL.
-- Also returns how many bytes it has read.
local function find_retry(queue, id)
  local score, prefix, low, high = redis.call('ZSCORE', queue.retries_index, id), retry_member_prefix(id), 0, 4096
  local bytes = 0
  while score and low < high do
    local middle = math.floor((low + high) / 2)
    local member = redis.call('ZRANGE', queue.retries, score, score, 'BYSCORE', 'LIMIT', middle, 1)[1]
    bytes = bytes + #(member or '')
    if member and starts_with(member, prefix) then return member, bytes end
    if member and sorts_before(member, prefix) then low = middle + 1 else high = middle end
  end
  return nil, bytes
end

local function failing_task(set, index, member)
  local id, fields = parse_retry_member(member)
  return {id = id, fields = fields, set = set, index = index, member = member}
end

-- `pending` is the entry's XPENDING row. One that was never fetched has to be deleted, even in a stream that keeps entries.
local function entry_task(queue, task_id, entry, fields, pending)
  return {id = task_id, fields = fields, entry = entry, is_deleted = queue.deletes or not pending[1]}
end
