-- How a task replaces the one that waits with the same key. ../coalesce.rs has the design.
--
-- A key's *owner* is the task that has its permit. Until its turn comes it can be replaced, wherever it waits. A *replacement*
-- describes that: the `owner`, its `ending` for `endings.add`, whether it `is_retry`, and the `place` that the key keeps in the
-- stream.
--
-- A key's *lane* has one permit, and other tasks wait in its *line*. A task *supersedes* an older one that it may replace.
--#include "../includes/access.lua"
--#include "../includes/ids.lua"
--#include "../includes/streams.lua"
--#include "../limits/lane_list.lua"
--#include "../limits/lane_record.lua"
--#include "../limits/line.lua"
--#include "../limits/opened.lua"
--#include "../limits/task_record.lua"
--#include "../settle/places.lua"
--#include "../workflow/tags.lua"
--#include "debounce.lua"
--#include "key.lua"
--#include "order.lua"

-- Fails now if a replacement would, by trying its commands in a way that changes nothing.
local function check_replacing(queue)
  if queue_stream(queue.stream, queue.group).has_group then redis.call('XPENDING', queue.stream, queue.group, '-', '+', 1) end
  redis.call('XRANGE', queue.stream, '+', '-')
  check_access(queue.stream, 'XACK')
  check_access(queue.cancelled, 'ZREM')
end

-- Returns the functions that add coalescing tasks. A script that writes before it adds a task must not fail halfway. It passes
-- `has_written` and calls this before its first write, so that the permissions are checked in time.
local function open_coalescing(queue, endings, has_written)
  if has_written then check_replacing(queue) end
  local coalescing = {}
  local is_open_by_batch = {}

  -- A batch counts as open unless this queue knows that it is sealed, and not cancelled.
  local function is_open(batch_id)
    if is_open_by_batch[batch_id] == nil then
      local batch = endings.workflow().batches.load(batch_id)
      -- A batch gets its number of members when it is sealed.
      local is_sealed = batch and batch.members and not batch.is_cancelled
      is_open_by_batch[batch_id] = not is_sealed
    end
    return is_open_by_batch[batch_id]
  end

  -- Loads a task's key: its `lane`, the last tasks in its `line`, and its `owner` if it has one.
  local function load_key(limits, task)
    local lane = limits.lane(task.lanes[1])
    local key = {lane = lane, line = line_of_key(limits, lane)}
    -- `latest` is the last task that got the permit. It still has it if it counts at least one lane as `passed`.
    if lane.admitted > 0 and lane.latest then
      local latest = limits.task(lane.latest)
      if latest and latest.passed > 0 then key.owner = latest end
    end
    return key
  end

  -- The replacement of an owner that waits for a retry. Nil if it is not among the retries.
  local function find_in_retries(owner)
    local member = find_retry(queue, owner.id)
    if not member then return nil end
    return {owner = owner, ending = failing_task(queue.retries, queue.retries_index, member), is_retry = true}
  end

  -- The replacement of an owner that was admitted to the stream. Nil if its turn has come.
  local function find_admitted(owner, lane)
    queue.view = queue.view or queue_stream(queue.stream, queue.group)
    local stream = queue.view
    -- This is its row of XPENDING: empty if the entry was never delivered, and missing if it was acknowledged.
    local pending = stream.open(owner.entry)
    if not pending then return find_in_retries(owner) end
    local consumer = pending[2]
    if stream.state(consumer) == 'running' then return nil end

    local place
    if not consumer then
      -- Its turn has come once the group has read past the first entry that it replaces.
      place = lane.place or owner.entry
      if not is_before(stream.delivered, place) then return nil end
    end

    local stored = redis.call('XRANGE', stream.key, owner.entry, owner.entry)[1]
    if not stored then return nil end
    return {owner = owner, ending = entry_task(queue, owner.id, owner.entry, stored[2], pending), place = place}
  end

  -- The replacement of the key's owner by this task, or nil if the owner stays.
  local function find_replacement(task, key)
    local owner = key.owner
    if not (owner and supersedes(task, owner) and may_replace(queue, owner)) then return nil end
    -- An owner that another waiting task could not replace keeps its turn.
    if is_superseded(owner, key.line, task) then return nil end
    if is_held_back(owner) then return {owner = owner, ending = {id = owner.id}, place = key.lane.place} end

    local has_succeeded, result = pcall(find_admitted, owner, key.lane)
    if has_succeeded then return result end
    -- Running both tasks is better than failing halfway.
    if has_written then return nil end
    -- Raises the error again. It is a table or a string, depending on the server.
    error(type(result) == 'table' and result.err or result, 0)
  end

  local function end_owner(replacement) end_replaced(queue, endings, replacement.owner, replacement.ending) end

  -- Ends the owner, and gives its permits and its place to a task that is in no line. Returns whether that has all its permits.
  local function take_over(limits, task, replacement)
    local owner = replacement.owner
    -- If their other lanes differ, the task inherits only the key's permit.
    local has_same_lanes = table.concat(task.lanes, '\n') == table.concat(owner.lanes, '\n')
    local inherited = has_same_lanes and owner.passed or 1
    for i = 1, inherited do limits.permits.grant(limits.lane(task.lanes[i]), task) end

    local takes_place_in_line = has_same_lanes and is_waiting(owner)
    if takes_place_in_line then join_line(limits, limits.lane(next_lane(task)), task, owner) end
    limits.lane(task.lanes[1]).place = replacement.place
    end_owner(replacement)

    if takes_place_in_line then return false end
    return limits.advance(task)
  end

  -- Whether a newer task of the key has run, waits in its line, or has its permit.
  local function is_outdated(task, key)
    if is_overtaken(task, key.lane) or is_superseded(task, key.line) then return true end
    return key.owner and supersedes(key.owner, task)
  end

  -- Starts the key's quiet time, or extends it if a task was waiting for its end.
  local function debounce(key, now)
    local was_debouncing = #key.line > 0 and is_debouncing(key.lane)
    if not was_debouncing then key.lane.held_since = now end
    set_quiet_time(key.lane, now)
  end

  -- Does what `limits.advance` does, for a task that is new to its key, and ends the tasks that it supersedes.
  -- Returns 'passed' if it has all its permits, 'waiting' if it is in a line, or 'outdated' if the caller has to end it.
  function coalescing.enter(task, batch_id)
    local limits = limits_of(queue)
    local key = load_key(limits, task)
    if batch_id and is_open(batch_id) then task.open_batch = batch_id end
    -- `find_place` sorts this lane's line with it.
    key.lane.is_older = is_dispatched_before
    if is_outdated(task, key) then return 'outdated' end

    local replacement = find_replacement(task, key)
    replace_in_line(queue, endings, task, key.line)
    -- `may_replace` lets the script read this many more bytes.
    if is_held_back(task) then queue.added_bytes = (queue.added_bytes or 0) + size_of_fields(task.fields) end

    -- A retry has no place to inherit, and the task must not overtake those that remain in the line.
    local has_passed
    if replacement and not replacement.is_retry and not has_line(key.lane) then
      has_passed = take_over(limits, task, replacement)
    else
      debounce(key, limits.now)
      if replacement then end_owner(replacement) end
      has_passed = limits.advance(task)
    end
    return has_passed and 'passed' or 'waiting'
  end

  -- Lets a task in its key's line replace the older ones, now that its batch is *sealed*: it gets no more members. While its
  -- `open_batch` is set, a task supersedes only members of that batch, which may yet be abandoned.
  function coalescing.seal(task)
    local limits = limits_of(queue)
    local key = load_key(limits, task)
    task.open_batch = nil
    local replacement = find_replacement(task, key)
    replace_in_line(queue, endings, task, key.line)
    if not replacement then return end

    -- A retry has no place to inherit, and the task must not overtake those that remain ahead of it. So it stays in the line,
    -- and the limits' commit gives the freed permit to whichever task is first.
    if replacement.is_retry or key.lane.first ~= task.id then
      end_owner(replacement)
      return
    end
    leave_line(limits, key.lane, task)
    if take_over(limits, task, replacement) then limits.admit(task) end
  end

  -- Adds a dispatched task: it is admitted to the stream, waits in a line, or ends at once if its key has a newer task. Returns
  -- its id in each case. `lane_list` names its limits, and says whether it coalesces. `id` is optional.
  function coalescing.add(fields, lane_list, id)
    local limits = limits_of(queue)
    if not coalescing_rule(lane_list) then return limits.add(fields, lane_list, id) end

    local task = limits.create(fields, lane_list, id)
    local outcome = coalescing.enter(task, batch_of(tag_of(fields)))
    if outcome == 'passed' then
      limits.admit(task)
    elseif outcome == 'outdated' then
      -- Take its fields first. With fields but in no line, `limits.remove` would assume that its limits never counted it.
      local ending = {id = task.id, fields = limits.take_fields(task)}
      end_replaced(queue, endings, task, ending)
    end
    return task.id
  end

  return coalescing
end
