-- Writes a stream's index: a sorted set that finds a task's entry by the task's id. inspect/index.rs has the rules.
--#include "index_member.lua"

-- A search scans this many entries in its first step, so a stream with no more needs no index.
local SHORT_STREAM = 500
-- Retries with a shorter delay in ms can repeat so fast that an index would slow them down. They are not indexed while
-- they wait, and afterwards only beside slower retries or in a stream with more than LONG_STREAM entries.
local SHORT_DELAY, LONG_STREAM = 1000, 100000

-- Whether a stream has more than `length` entries. False if it cannot be read.
local function is_longer(stream, length)
  local entry_count = tonumber(redis.pcall('XLEN', stream)) or 0
  return entry_count > length
end

-- Indexes new entries, given as a list of task ids and entry ids in turn. A failure only makes a search slower.
local function index_entries(index, stream, ids)
  if #ids == 0 or not is_longer(stream, SHORT_STREAM) then return end

  local scores_and_members = {}
  for i = 1, #ids, 2 do
    scores_and_members[i] = '0'
    scores_and_members[i + 1] = index_member(ids[i], ids[i + 1])
  end
  redis.pcall('ZADD', index, unpack(scores_and_members))
end
