-- The part of end.lua that takes tasks out of the stream and the sorted sets.
--#include "../includes/access.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"

-- Collects the entries and members to remove. Nothing is written before `commit`.
local function open_removals(queue)
  -- The ids of the entries to acknowledge, and of those to delete as well.
  local acknowledged, deleted = {}, {}
  local members_by_key = {}
  -- True for each key that was found not to exist. Code that runs for every task looks here first, which saves a call.
  local is_missing = {}

  -- Whether a key exists. It asks the server only once for each key.
  local function key_exists(key)
    if is_missing[key] == nil then is_missing[key] = redis.call('EXISTS', key) == 0 end
    return not is_missing[key]
  end

  -- Notes a member to remove from a sorted set.
  local function remove_member(key, member)
    if not key_exists(key) then return end
    members_by_key[key] = members_by_key[key] or {}
    table.insert(members_by_key[key], member)
  end

  -- Notes an entry to acknowledge and to remove from the index, whether or not its task ends.
  local function leave_stream(task_id, entry, deletes)
    acknowledged[#acknowledged + 1] = entry
    if deletes then deleted[#deleted + 1] = entry end

    -- An entry that has its task's own id is not indexed.
    if task_id ~= entry and not is_missing[queue.index] then
      remove_member(queue.index, index_member(task_id, entry))
    end
  end

  -- Fails now if `commit` would. It always tries at least one harmless write, since a server that is out of memory lets a
  -- script finish once it has written.
  local function check()
    if #acknowledged > 0 then check_access(queue.stream, 'XACK') end
    if #deleted > 0 then check_access(queue.stream, 'XDEL') end
    -- `queue.cancelled` stands in for all the sorted sets.
    if next(members_by_key) or #acknowledged == 0 then check_access(queue.cancelled, 'ZREM') end
  end

  -- Acknowledges and deletes the noted entries, and removes the noted members.
  local function commit()
    in_parts(acknowledged, function(...) redis.call('XACK', queue.stream, queue.group, ...) end)
    call_in_parts('XDEL', queue.stream, deleted)
    for key, members in pairs(members_by_key) do
      -- Errors are ignored: an index of another type is of no use, and must hold up no task.
      in_parts(members, function(...) redis.pcall('ZREM', key, ...) end)
    end
  end

  return {
    deleted = deleted, is_missing = is_missing, key_exists = key_exists,
    remove_member = remove_member, leave_stream = leave_stream, check = check, commit = commit,
  }
end
