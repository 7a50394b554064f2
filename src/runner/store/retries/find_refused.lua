-- Reads one step of the failing tasks that are due soon, and keeps those whose payload an instance may have refused.
-- It goes by rank, since a runner's ACL has no ZCOUNT. A task that it misses when ranks shift is found in the next pass.
-- KEYS: retries.
-- ARGV: the first rank, most tasks, the longest pause between two offers in ms; two texts, of which the error of such a
-- task has one; and the digests of the messages to send.
-- Returns the next rank (0 at the end); the digest of each kept task's message; and for each task that is sent, that digest, its
-- member, its error, and its id with its fields.
--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"
--#include "../includes/reads.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/scores.lua"

local retries = KEYS[1]
local rank, tasks_left, longest_pause, one_text, other_text = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[4], ARGV[5]

local is_wanted = {}
for i = 6, #ARGV do is_wanted[tonumber(ARGV[i])] = true end

-- A larger task is left to the ordinary offers, or every instance would keep reading it.
local MOST_BYTES = REFUSED_BUDGET_BYTES

local latest = server_millis() + longest_pause + 1
local digests, rows, count, bytes_left = {}, {}, 1, MOST_BYTES
while tasks_left > 0 and bytes_left > 0 do
  local found, bytes = redis.call('ZRANGE', retries, rank, rank + count - 1, 'WITHSCORES'), 0
  for i = 1, #found, 2 do
    local member = found[i]
    if read_score(found[i + 1]) > latest then return {0, digests, rows} end
    bytes = bytes + #member
    -- Searching a member is much quicker than decoding it.
    if #member <= MOST_BYTES and (string.find(member, one_text, 1, true) or string.find(member, other_text, 1, true)) then
      local id, fields, why = parse_retry_member(member)
      if value_of(fields, 'counts') then
        local digest = tonumber(string.sub(redis.sha1hex(value_of(fields, 'payload') or ''), 1, 8), 16)
        digests[#digests + 1] = digest
        if is_wanted[digest] then rows[#rows + 1] = {digest, member, why, {id, fields}} end
      end
    end
  end
  if #found < 2 * count then return {0, digests, rows} end

  rank, tasks_left, bytes_left = rank + count, tasks_left - count, bytes_left - bytes
  count = next_read_count(count, bytes)
end
return {rank, digests, rows}
