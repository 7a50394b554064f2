--#include "../includes/lists.lua"
--#include "../includes/streams.lua"

-- Helpers for the scripts that read the legacy queue.

-- Another application may use the name for a key of another type.
local function is_stream(key) return redis.call('TYPE', key).ok == 'stream' end

-- Visits one batch of the entries after an id, up to another id. Returns whether it stopped because the batch was full.
local function scan(stream, after, to, visit)
  return (select(2, walk_stream('XRANGE', stream, '(' .. after, to, BUDGET_TASKS, visit)))
end

-- Returns the XINFO of a consumer group, or nil, and the number of other groups.
local function find_group(stream, name)
  local found, others = nil, 0
  for _, info in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
    info = to_map(info)
    if info.name == name then found = info else others = others + 1 end
  end
  return found, others
end

-- Returns the names of the consumers that were active in the last `ms`.
local function active_consumers(stream, group, ms)
  local names = {}
  for _, info in ipairs(redis.call('XINFO', 'CONSUMERS', stream, group)) do
    info = to_map(info)
    if info.idle < ms and info.name ~= group .. ':purged' then names[#names + 1] = info.name end
  end
  return names
end

-- The group that wrote a dead letter. Format 1 does not record it.
local function owner(fields) return fields[#fields - 3] == 'group' and fields[#fields - 2] or nil end
