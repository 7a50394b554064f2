-- How tasks enter a queue's stream and get their ids. `queue` has the `stream`, and a random number as `seed`.
--
-- With `XADD *`, two streams or two primaries give out the same ids. So a script's first id has ten digits after the
-- server's ms: they grow with the µs, so that a later script's are larger, and the rest is random. Further ids count on.
-- dispatch/ids.rs chooses ids in the same way, for a producer that has the stream to itself.
--#include "../../../lua/time.lua"

-- The two parts of an id for this time in Unix µs: `%d` is faster than `%.0f`, but has only 32 bits on some servers.
local function id_at(micros, seed)
  seed = tonumber(seed)
  return string.format('%.0f-%d', math.floor(micros / 1000), 1000 + micros % 1000 * 9 + seed % 9), 100000 + seed % 700001
end

-- Lets the script's next ids start at this time. `next_id` does so by itself, but has to read the clock.
local function begin_ids(queue, micros)
  local prefix, number = id_at(micros, queue.seed)
  queue.ids = {format = prefix .. '%d', number = number}
  queue.has_appended = false
end

-- Takes the next id. The stream is sure to accept it once `queue.has_appended` is set.
local function next_id(queue)
  if not queue.ids then
    -- A producer's ACL may lack TIME.
    local has_time, now = pcall(server_micros)
    if not has_time then return '*' end
    begin_ids(queue, now)
  end
  local ids = queue.ids
  ids.number = ids.number + 1
  return string.format(ids.format, ids.number)
end

-- Appends an entry with an id from `next_id`, and these fields and values. Returns the id that it has got, or the server's
-- error as a table.
local function try_append(queue, id, ...)
  local added = redis.pcall('XADD', queue.stream, id, ...)
  if added ~= id then
    -- The stream may be ahead of the clock.
    if added.err then return id ~= '*' and string.find(added.err, 'equal or smaller', 1, true) and try_append(queue, '*', ...) or added end
    local prefix, number = string.match(added, '(%d+%-)(%d+)')
    queue.ids = {format = prefix .. '%.0f', number = number}
  end
  queue.has_appended = true
  return added
end

-- Like `try_append`, but an error ends the script.
local function append(queue, id, ...)
  local added = try_append(queue, id, ...)
  if added ~= id and added.err then error(added.err, 0) end
  return added
end
