-- How a task replaces the one that waits with the same key. ../coalesce.rs has the design.
--#include "../includes/access.lua"
--#include "../includes/ids.lua"
--#include "../includes/streams.lua"
--#include "../limits/line.lua"
--#include "../limits/opened.lua"
--#include "../limits/records.lua"
--#include "../settle/places.lua"
--#include "../workflow/tags.lua"
--#include "debounce.lua"
--#include "key.lua"
--#include "order.lua"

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
  local coalescing, is_open = {}, {}

  -- The batch, unless this queue knows that it is sealed.
  local function if_open(id)
    if id and is_open[id] == nil then
      local batch = endings.workflow().batches.load(id)
      is_open[id] = not (batch and batch.members and not batch.is_cancelled)
    end
    return id and is_open[id] and id or nil
  end

  -- The task that has the lane's permit.
  local function holder_of(limits, lane)
    local holder = lane.admitted > 0 and lane.latest and limits.task(lane.latest)
    return holder and holder.passed > 0 and holder
  end

  -- Like `find_admitted`, if this task can replace the holder. One that an earlier task could not replace keeps its turn.
  local function find_replaced(task, holder, lane, line)
    if not (holder and supersedes(task, holder) and may_replace(queue, holder)) or is_superseded(holder, line, task) then return end
    if holder.fields then return {id = holder.id}, lane.place end
    local is_read, ending, place = pcall(find_admitted, queue, holder, lane.place)
    if not (is_read or has_written) then error(type(ending) == 'table' and ending.err or ending, 0) end
    return is_read and ending, place
  end

  -- Ends the holder, and gives its permits and its place to a task that is in no line. Returns whether that has all its permits.
  local function take_over(task, holder, ending, place)
    local limits = limits_of(queue)
    local is_in_line = limits.inherit(task, holder)
    limits.lane(task.lanes[1]).place = place
    end_replaced(queue, endings, holder, ending)
    return not is_in_line and limits.advance(task)
  end

  -- Takes the place of `advance` for a task that is new to its key. Returns whether it has all its permits, or nil, without a
  -- change, if it is outdated.
  function coalescing.enter(task, batch)
    local limits = limits_of(queue)
    local lane = limits.lane(task.lanes[1])
    local line, holder = line_of_key(limits, lane), holder_of(limits, lane)
    task.open_batch, lane.is_older = if_open(batch), is_dispatched_before
    if is_overtaken(task, lane) or is_superseded(task, line) or holder and supersedes(holder, task) then return nil end

    local ending, place = find_replaced(task, holder, lane, line)
    replace_in_line(queue, endings, task, line)
    queue.added_bytes = (queue.added_bytes or 0) + size_of_fields(task.fields or 0)
    if ending and not ending.set and not lane.first then return take_over(task, holder, ending, place) end
    if not (line[1] and lane.quiet_until) then lane.held_since = limits.now end
    set_quiet_time(lane, lane.limit.coalescing, limits.now)
    if ending then end_replaced(queue, endings, holder, ending) end
    return limits.advance(task)
  end

  -- Lets a member of a batch that is now sealed replace the older tasks of its key.
  function coalescing.seal(task)
    local limits = limits_of(queue)
    local lane = limits.lane(task.lanes[1])
    local line, holder = line_of_key(limits, lane), holder_of(limits, lane)
    task.open_batch = nil
    local ending, place = find_replaced(task, holder, lane, line)
    replace_in_line(queue, endings, task, line)
    if not ending then return end
    if ending.set or lane.first ~= task.id then return end_replaced(queue, endings, holder, ending) end
    leave_line(limits, lane, task)
    if take_over(task, holder, ending, place) then table.insert(limits.admitted, task) end
  end

  local function enter_or_end(task)
    local may_run = coalescing.enter(task, type(task.fields) == 'table' and batch_of(tag_of(task.fields)))
    if may_run == nil then
      local fields = queue.opened_limits.take_fields(task)
      end_replaced(queue, endings, task, {id = task.id, fields = fields})
    end
    return may_run
  end

  -- Like `limits.add`, for a task that may coalesce.
  function coalescing.add(fields, list, id) return limits_of(queue).add(fields, list, id, coalescing_rule(list) and enter_or_end) end
  return coalescing
end
