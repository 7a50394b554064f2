-- How a task replaces the one that waits with the same key. mod.rs has the design.
--#include "../includes/access.lua"
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../includes/sets.lua"
--#include "../includes/streams.lua"
--#include "../limits/opened.lua"
--#include "../limits/records.lua"
--#include "../settle/places.lua"

-- A script that adds follow-ups cannot stop halfway. Once `excess_bytes` reaches this, a follow-up no longer replaces a task
-- that would have to be read, and waits behind it.
local MOST_EXCESS_BYTES = 4194304

-- The lane of an admitted task, if it coalesces.
local function coalescing_lane(limits, id)
  local task = limits and limits.task(id)
  local lane = task and not task.fields and limits.lane(task.lanes[1])
  return lane and lane.limit.coalescing and lane
end

-- The member of a task that waits for a retry. Unlike `seek`, this needs no command beyond a runner's ACL.
local function find_retry(queue, id)
  local score, prefix, low, high = redis.call('ZSCORE', queue.retries_index, id), cmsgpack.pack(id), 0, 4096
  while score and low < high do
    local middle = math.floor((low + high) / 2)
    local member = redis.call('ZRANGE', queue.retries, score, score, 'BYSCORE', 'LIMIT', middle, 1)[1]
    if member and string.sub(member, 1, #prefix) == prefix then return member end
    if member and sorts_before(member, prefix) then low = middle + 1 else high = middle end
  end
end

-- What `endings.add` needs to end an admitted task, and the place that its successor keeps. Nothing if its turn has come.
local function find_admitted(queue, task, place)
  queue.view = queue.view or queue_stream(queue.stream, queue.group)
  local stream = queue.view
  local pending = stream.open(task.entry)
  if not pending then
    local member = find_retry(queue, task.id)
    return member and failing_task(queue.retries, queue.retries_index, member)
  end
  place = not pending[1] and (place or task.entry)
  if stream.state(pending[2]) == 'running' or place and not is_before(stream.delivered, place) then return nil end
  local entry = redis.call('XRANGE', stream.key, task.entry, task.entry)[1]
  return entry and entry_task(queue, task.id, task.entry, entry[2], pending), place
end

-- Starts or extends the quiet time of a lane.
local function debounce(lane, rule, now, is_extended)
  local quiet, at_most = string.match(rule, '(%d+),(%d+)')
  if not (is_extended and lane.quiet_until) then lane.deadline = now + 1000 * at_most end
  lane.quiet_until = quiet ~= '0' and math.min(now + 1000 * quiet, lane.deadline) or nil
end

-- An entry id for a task's age. A requeued task has a new entry, but keeps its id. That of a delayed task has no time.
local function first_seen(task)
  return string.find(task.id, '^%d+%-%d+$') and is_before(task.id, task.first_entry) and task.id or task.first_entry
end

-- Whether this text may contain the lane list of a coalescing task.
local function may_coalesce(text) return string.find(text, 'coalesce ', 1, true) end

-- Fails now if a replacement would.
local function check_replacing(queue)
  if queue_stream(queue.stream, queue.group).has_group then redis.call('XPENDING', queue.stream, queue.group, '-', '+', 1) end
  redis.call('XRANGE', queue.stream, '+', '-')
  check_access(queue.stream, 'XACK')
  check_access(queue.cancelled, 'ZREM')
end

-- A script that `has_written` by the time it adds a task must not fail then, and so opens this before its first write.
local function open_coalescing(queue, endings, has_written)
  if has_written then check_replacing(queue) end
  -- `excess_bytes` is `replaced_bytes` less the size of the new tasks.
  local coalescing = {replaced_bytes = 0, excess_bytes = 0}

  -- Takes the place of `advance` for a new task. Returns whether it has all its permits, or nil, without a change, if it is
  -- outdated. A task that `has_run` before replaces no other.
  function coalescing.enter(task, rule, has_run)
    local limits = limits_of(queue)
    local lane = limits.lane(task.lanes[1])
    local last = lane.last or lane.admitted > 0 and lane.latest
    local old = last and limits.task(last)
    if old and not task.fields and is_before(has_run and first_seen(task) or task.first_entry, first_seen(old)) then return nil end
    local is_read, ending, place = true, old and {id = old.id}, lane.place
    local needs_read = old and (not old.fields or type(old.fields) == 'number')
    if needs_read and has_written and coalescing.excess_bytes >= MOST_EXCESS_BYTES then ending = nil end
    if ending and not old.fields then is_read, ending, place = pcall(find_admitted, queue, old, place) end
    if not (is_read or has_written) then error(type(ending) == 'table' and ending.err or ending, 0) end
    ending = is_read and ending
    if ending and has_run then return nil end

    local inherits = ending and not ending.set and old.passed > 0
    local is_in_line = inherits and limits.inherit(task, old)
    if inherits then lane.place = place else debounce(lane, rule, limits.now, old and old.passed == 0) end
    if ending then
      ending.fields = limits.remove(old) or ending.fields
      local size = size_of(ending.fields or {})
      coalescing.replaced_bytes = coalescing.replaced_bytes + size
      coalescing.excess_bytes = coalescing.excess_bytes + size - size_of_fields(task.fields or 0)
      endings.add(ending)
    end
    return not is_in_line and limits.advance(task)
  end

  -- Like `limits.add`, for a task that may coalesce.
  function coalescing.add(fields, list, id)
    local rule = coalescing_rule(list)
    return limits_of(queue).add(fields, list, id, rule and function(task) return coalescing.enter(task, rule, false) end)
  end
  return coalescing
end
