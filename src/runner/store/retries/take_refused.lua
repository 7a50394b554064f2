-- Moves failing tasks to the stream, and fetches as many entries for a consumer. Unless the stream has a backlog, those are
-- the same tasks: no other consumer can read in between. It stops after 1 MB, and skips a task that has moved.
-- Other instances have *refused* these tasks because they could not read the payloads. The caller can, and so takes them early.
-- KEYS: retries, stream, the index of each, and the records of limited tasks.
-- ARGV: a seed for ids, group, consumer; then members of the retries from find_refused.lua, which all have the field `counts`.
-- Returns the ids of the entries.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/claims.lua"
--#include "../includes/emptied.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_member.lua"
--#include "moves.lua"

local retries, stream = KEYS[1], KEYS[2]
local queue = {stream = stream, retries_index = KEYS[3], index = KEYS[4], tasks = KEYS[5], seed = ARGV[1]}
local group, consumer, members = ARGV[2], ARGV[3], slice(ARGV, 4)

-- The JSON in the field `counts` has `unreadable_ms`: how long the task has waited for an instance that can read it. A refusal
-- adds the whole pause in advance, so this subtracts the unused part. At least 1 remains, which shows that the task was refused.
local function refund_pause(fields, unused_ms)
  local counts, at = value_of(fields, 'counts')
  fields[at] = string.gsub(counts, '("unreadable_ms":)(%d+)', function(label, waited_ms)
    return label .. digits(math.max(waited_ms - unused_ms, 1))
  end)
end

check_access(retries, 'ZREM')
check_reading(stream)
-- No entry has such an id, so this only checks the permission and the group.
redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', 1, 'STREAMS', stream, '9999999999999999999-0')

local now = server_millis()
local moves = open_moves(queue, true)
local fetched = {}
local bytes_left = BUDGET_BYTES

-- Moves a failing task to the stream before it is `due`, in Unix ms. The wait that it skips does not count as time waited.
local function move_early(member, due)
  local id, fields = parse_retry_member(member)
  refund_pause(fields, math.max(due - now, 0))
  moves.add(id, fields)
  redis.call('ZREM', retries, member)
end

-- Gives the stream's next entry to the consumer, and lists it in `fetched`. Returns its size in bytes.
local function fetch_one()
  local streams = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', 1, 'STREAMS', stream, '>')
  if not streams then return 0 end
  local _, entries = unpack(streams[1])
  if #entries == 0 then return 0 end

  local id, fields = unpack(entries[1])
  table.insert(fetched, id)
  return size_of(fields)
end

keep_taken(fetched, function()
  for _, member in ipairs(members) do
    local due = call_or(false, 'ZSCORE', retries, member)
    if due then
      move_early(member, due)
      local fetched_bytes = fetch_one()
      bytes_left = bytes_left - #member - fetched_bytes
      if bytes_left <= 0 then break end
    end
  end
end)
moves.update_indexes()
return fetched
