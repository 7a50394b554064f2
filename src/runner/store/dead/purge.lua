-- Deletes one step of a group's dead letters.
-- KEYS: dead letters, their index.
-- ARGV: group, cursor (empty at first), whether to keep the letters that name no group (1 or 0).
-- Returns the next cursor (nil at the end), and the number of letters.
--#include "../includes/access.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/streams.lua"

local dead, index = dead_letters(KEYS[1], ARGV[1]), KEYS[2]
local cursor, keeps = ARGV[2], ARGV[3] == '1'

check_access(index, 'ZREM')
-- The cursor starts with the newest id at the first step, so that new letters do not prolong the purge.
if cursor == '' then cursor = newest_id(dead.key) .. ' -' end
local to, from = string.match(cursor, '^(%S+) (.*)$')

local ids, indexed = {}, {}
local last, has_more = walk_stream('XRANGE', dead.key, from, to, BUDGET_ENTRIES, function(id, fields)
  local task_id, is_ours, has_no_group = dead.task(id, fields)
  if not is_ours or (keeps and has_no_group) then return end
  table.insert(ids, id)
  table.insert(indexed, index_member(task_id, id))
end)

call_in_parts('XDEL', dead.key, ids)
call_in_parts('ZREM', index, indexed)
drop_passed_mark(dead, index)
return {has_more and to .. ' (' .. last, #ids}
