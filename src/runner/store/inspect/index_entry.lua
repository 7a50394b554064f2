-- Indexes entries, except those that are gone.
-- KEYS: stream, its index.
-- ARGV: for each entry, its task's id and its own.
--#include "../includes/index.lua"
--#include "../includes/lists.lua"

local stream, index = KEYS[1], KEYS[2]

local found = {}
for i = 1, #ARGV, 2 do
  local task_id, entry_id = ARGV[i], ARGV[i + 1]
  if redis.call('XRANGE', stream, entry_id, entry_id)[1] then push_pair(found, task_id, entry_id) end
end
index_entries(index, stream, found)
