-- Reads one step of the failing tasks that are due soon, and keeps those whose payload an instance may have refused.
-- An instance *refuses* a payload that it cannot read. The task then waits among the retries, and each retry *offers* it again.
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
local rank, tasks_left, longest_pause = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local one_text, other_text = ARGV[4], ARGV[5]

local is_wanted = {}
for i = 6, #ARGV do is_wanted[tonumber(ARGV[i])] = true end

local digests, rows = {}, {}

-- Whether a member contains either of the error texts that indicate a refusal. Searching it is much quicker than decoding it.
local function may_be_refused(member)
  -- A larger task waits until its retry is due, or every instance would keep reading it.
  if #member > REFUSED_BUDGET_BYTES then return false end
  return string.find(member, one_text, 1, true) or string.find(member, other_text, 1, true)
end

-- The first 32 bits of a message's SHA-1, as a number.
local function digest_of(message)
  local hex = string.sub(redis.sha1hex(message), 1, 8)
  return tonumber(hex, 16)
end

-- Adds a task's digest to the reply, and the task itself if the caller wants it.
local function keep(member)
  local id, fields, why = parse_retry_member(member)
  -- A refusal always writes the field `counts`, so a task without it was not refused.
  if not value_of(fields, 'counts') then return end

  local digest = digest_of(value_of(fields, 'payload') or '')
  table.insert(digests, digest)
  if is_wanted[digest] then table.insert(rows, {digest, member, why, {id, fields}}) end
end

local latest = server_millis() + longest_pause + 1
local read_count = 1
local bytes_left = REFUSED_BUDGET_BYTES
while tasks_left > 0 and bytes_left > 0 do
  local found = redis.call('ZRANGE', retries, rank, rank + read_count - 1, 'WITHSCORES')
  local bytes = 0
  for i = 1, #found, 2 do
    local member, score = found[i], found[i + 1]
    if read_score(score) > latest then return {0, digests, rows} end
    bytes = bytes + #member
    if may_be_refused(member) then keep(member) end
  end
  if #found < 2 * read_count then return {0, digests, rows} end

  rank = rank + read_count
  tasks_left = tasks_left - read_count
  bytes_left = bytes_left - bytes
  read_count = next_read_count(read_count, bytes)
end
return {rank, digests, rows}
