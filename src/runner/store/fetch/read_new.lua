-- Reads undelivered entries until it has enough of them, or enough bytes. XREADGROUP can only count entries.
-- It reads the streams in order, and goes on to the next only once a stream is empty or has given the most that it may.
-- KEYS: the streams.
-- ARGV: group, consumer, most entries, the bytes after which it stops; then optionally for each stream its most entries, and
-- how many to read in its first step.
-- Returns a list of all their strings (each entry's id, then its fields' names and values), followed by each entry's number
-- of fields. EMPTIED, CAPPED or FAILED follows the entries of each stream that it has finished. The reply is flat because the
-- server needs far longer for a nested table than for a string.
--#include "../includes/lists.lua"

local streams = KEYS
local group, consumer, entries_left, bytes_left = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
local bounds = slice(ARGV, 5)

-- The server holds up to four copies of what a script reads, so this is a fifth of a plain read.
local LARGEST_STEP = 20
local EMPTIED, CAPPED, FAILED = -1, -2, -3

local strings, string_count = {}, 0
local reply, reply_count = {strings}, 1

local function add_entries(entries)
  for i = 1, #entries do
    local id, fields = entries[i][1], entries[i][2]
    reply_count = reply_count + 1
    reply[reply_count] = #fields == 2 and 1 or math.floor(#fields / 2)

    string_count = string_count + 1
    strings[string_count] = id
    for j = 1, #fields do
      local name_or_value = fields[j]
      string_count = string_count + 1
      strings[string_count] = name_or_value
      bytes_left = bytes_left - #name_or_value
    end
  end
  entries_left = entries_left - #entries
end

-- Reads up to `most` entries of a stream, in steps that double. Returns how that has ended, or nil if the script has read enough.
local function read_stream(stream, most, step)
  while entries_left > 0 and bytes_left > 0 do
    if most == 0 then return CAPPED end
    step = math.min(step, LARGEST_STEP, most, entries_left)

    -- An error must not hide the entries that are delivered already. The caller meets it again when it reads this stream alone.
    local call = string_count == 0 and redis.call or redis.pcall
    local found = call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', step, 'STREAMS', stream, '>')
    if found and found.err then return FAILED end

    local entries = found and found[1] and found[1][2] or {}
    add_entries(entries)
    if #entries < step then return EMPTIED end
    most = most - step
    step = 2 * step
  end
end

for i, stream in ipairs(streams) do
  local most = tonumber(bounds[2 * i - 1] or entries_left)
  local first_step = tonumber(bounds[2 * i] or LARGEST_STEP)
  local ending = read_stream(stream, most, first_step)
  if not ending then break end
  reply_count = reply_count + 1
  reply[reply_count] = ending
  -- This stream may be owed the rest.
  if ending == FAILED then break end
end
return reply
