-- How many tasks to read with the next command, after one that asked for `count` and got `bytes`. Several are read at once only
-- after small ones, since a whole range could be too large.
local function next_read_count(count, bytes)
  if bytes >= SMALL_READ_BYTES then return 1 end
  return math.min(2 * count, MAX_READ_COUNT)
end
