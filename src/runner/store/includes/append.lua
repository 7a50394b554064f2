-- How tasks enter a queue's stream and get their ids. It takes the first argument, a random number, off ARGV.
--
-- With `XADD *`, two streams or two primaries give out the same ids. So a script's first id has ten digits after the
-- server's ms: they grow with the µs, so that a later script's are larger, and the rest is random. Further ids count on.
-- dispatch/ids.rs chooses ids in the same way, for a producer that has the stream to itself.
--#include "../../../lua/time.lua"

local id_seed, id_format, id_prefix, id_number, has_appended = table.remove(ARGV, 1), '%s%d', nil, nil, false

-- The next entry's id. The stream is sure to accept it once `has_appended` is set.
local function next_id()
  if not id_prefix then
    -- A producer's ACL may lack TIME.
    local has_time, now = pcall(server_micros)
    if not has_time then return '*' end
    -- In two parts, since `%d` is faster than `%.0f`, and has only 32 bits on some servers.
    id_prefix = string.format('%.0f-%d', math.floor(now / 1000), 1000 + now % 1000 * 9 + id_seed % 9)
    id_number = 100000 + id_seed % 700001
  end
  id_number = id_number + 1
  return string.format(id_format, id_prefix, id_number)
end

-- Appends an entry with these fields and values. Returns its id, or the server's error as a table.
local function try_append(stream, ...)
  local id = next_id()
  local added = redis.pcall('XADD', stream, id, ...)
  -- The stream is ahead of the clock.
  if added.err and string.find(added.err, 'equal or smaller', 1, true) then added = redis.pcall('XADD', stream, '*', ...) end
  if added.err then return added end
  if added ~= id then id_format, id_prefix, id_number = '%s%.0f', string.match(added, '(%d+%-)(%d+)') end
  has_appended = true
  return added
end

-- Like `try_append`, but an error ends the script.
local function append(stream, ...)
  local added = try_append(stream, ...)
  if added.err then error(added.err, 0) end
  return added
end
