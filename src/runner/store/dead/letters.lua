-- Adds a dead letter with these fields and values, and returns its id.
local function add_letter(dead, fields) return redis.call('XADD', dead, '*', unpack(fields)) end

-- Adds a dead letter for a delayed task. Returns its id, or the server's error as a table.
local function try_add_delayed_letter(dead, member, why)
  return redis.pcall('XADD', dead, '*', 'delayed', member, 'format', 2, 'error', why)
end
