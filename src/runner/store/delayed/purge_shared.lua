-- Deletes one step of a queue's tasks in the set that the group shares with Go, which can be in another slot.
-- KEYS: that set.
-- ARGV: cursor (empty at first), whether to keep the tasks that name no queue (1 or 0), the queue's name.
-- Returns the next cursor (nil at the end), and the deleted members without their payloads.
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/sets.lua"

local set = KEYS[1]
local from, keeps, queue = ARGV[1], ARGV[2] == '1', ARGV[3]

local members, heads = {}, {}
local cursor = drain_set(set, from, BUDGET_ENTRIES, function(member)
  local head = parse_head(member)
  local names_queue = type(head.queue) == 'string' and head.queue ~= ''
  if names_queue and head.queue ~= queue or not names_queue and keeps then return end
  members[#members + 1], heads[#heads + 1] = member, cjson.encode({id = tostring(head.id), task = tostring(head.task)})
end)
call_in_parts('ZREM', set, members)
return {cursor or false, heads}
