-- The one way into a queue's stream. It takes the first argument, a random number below 8,000,000, off ARGV.
--
-- With `XADD *`, two streams or two primaries give out the same ids. So a script's first id has ten digits after the
-- server's ms: they grow with the µs, so that a later script's are larger, and the rest is random. Further ids count on.
--#include "../../../lua/time.lua"

local id_seed, id_prefix, id_number, has_appended = table.remove(ARGV, 1), nil, nil, false

-- The next entry's id. The stream is sure to accept it once `has_appended` is set.
local function next_id()
  if not id_prefix then
    -- A producer's ACL may lack TIME.
    local has_time, now = pcall(server_micros)
    if not has_time then return '*' end
    id_prefix, id_number = digits(math.floor(now / 1000)) .. '-', 1e9 + now % 1000 * 9e6 + id_seed
  end
  id_number = id_number + 1
  return string.format('%s%.0f', id_prefix, id_number)
end

-- Appends an entry with these fields and values. Returns its id, or the server's error as a table.
local function try_append(stream, ...)
  local id = next_id()
  local added = redis.pcall('XADD', stream, id, ...)
  -- The stream is ahead of the clock.
  if added.err and string.find(added.err, 'equal or smaller', 1, true) then added = redis.pcall('XADD', stream, '*', ...) end
  if added.err then return added end
  if added ~= id then id_prefix, id_number = string.match(added, '(%d+%-)(%d+)') end
  has_appended = true
  return added
end

-- The same, but an error ends the script.
local function append(stream, ...)
  local added = try_append(stream, ...)
  if added.err then error(added.err, 0) end
  return added
end
