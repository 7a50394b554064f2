-- What `endings.add` needs to cancel a task, for each place in which one can wait.
--#include "../includes/messages.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"

-- The task in a member of a set of delayed tasks. Without a `set`, the member has been removed already.
local function delayed_task(set, member)
  -- The member is JSON, and its head is the part without the payload. Its values may be missing or have any type.
  local head = parse_head(member)
  local task = {id = '', name = head.task, tag = '', set = set, member = member}
  if type(head.id) == 'string' then task.id = head.id end
  if type(head.target) == 'string' then task.queue = head.target end

  -- The header with the empty name is the workflow tag.
  local tag = type(head.headers) == 'table' and head.headers['']
  if type(tag) == 'string' then task.tag = tag end
  return task
end

-- Returns the member of a task that waits for a retry, or nil, and how many bytes it has read. The index gives the task's
-- score. Members with equal scores sort by their text, which starts with the task's id, so a binary search finds it. This uses
-- only commands that a runner's ACL allows.
local function find_retry(queue, id)
  local score = redis.call('ZSCORE', queue.retries_index, id)
  if not score then return nil, 0 end

  local prefix = retry_member_prefix(id)
  local low, high = 0, SEARCH_BUDGET_RETRIES
  local bytes = 0
  while low < high do
    local middle = math.floor((low + high) / 2)
    local member = redis.call('ZRANGE', queue.retries, score, score, 'BYSCORE', 'LIMIT', middle, 1)[1]
    if member then
      bytes = bytes + #member
      if starts_with(member, prefix) then return member, bytes end
    end
    if member and sorts_before(member, prefix) then low = middle + 1 else high = middle end
  end
  return nil, bytes
end

-- The task in a member of the set of retries. `set` and `index` are the keys of that set and of its index by task id.
local function failing_task(set, index, member)
  local id, fields = parse_retry_member(member)
  return {id = id, fields = fields, set = set, index = index, member = member}
end

-- The task in an entry of the stream. `pending` is the entry's XPENDING row, which is empty if it was never fetched.
local function entry_task(queue, task_id, entry, fields, pending)
  -- An entry that was never fetched cannot be acknowledged, so it has to be deleted, even in a stream that keeps entries.
  local is_unfetched = not pending[1]
  return {id = task_id, fields = fields, entry = entry, is_deleted = queue.deletes or is_unfetched}
end
