-- Moving failing tasks back to the stream. The caller removes them from the set of retries.
--#include "../includes/append.lua"
--#include "../includes/index.lua"
--#include "../limits/moved.lua"

-- `queue` has `stream`, `seed`, `index`, `retries_index` and `tasks`. Unless `is_indexed` is given, the new entries are
-- indexed only beside slow retries or in a long stream.
local function open_moves(queue, is_indexed)
  local moves, task_ids, moved, has_limited = {}, {}, {}, nil

  -- Appends a task, and records its new entry if it has kept a permit.
  function moves.add(id, fields)
    local entry_id = append(queue, next_id(queue), unpack(fields))
    if has_limited == nil then has_limited = redis.pcall('EXISTS', queue.tasks) == 1 end
    if has_limited then record_entry(queue.tasks, id, entry_id) end

    if is_indexed == nil then is_indexed = redis.pcall('EXISTS', queue.retries_index) == 1 or is_longer(queue.stream, LONG_STREAM) end
    if not is_indexed then return end
    local count = #task_ids + 1
    task_ids[count], moved[2 * count - 1], moved[2 * count] = id, id, entry_id
  end

  -- Call it once, after the last task.
  function moves.update_indexes()
    if #task_ids > 0 then redis.pcall('ZREM', queue.retries_index, unpack(task_ids)) end
    index_entries(queue.index, queue.stream, moved)
  end
  return moves
end
