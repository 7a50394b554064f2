-- Reads undelivered entries until it has enough of them, or enough bytes. XREADGROUP can only count entries.
-- It reads the streams in order, and goes on to the next only once a stream is empty or has given the most that it may.
-- KEYS: the streams.
-- ARGV: group, consumer, most entries, the bytes after which it stops; then each stream's most entries.
-- Returns a list for each stream that it has reached: 'emptied', 'failed' or 'more'; a list of all strings (each entry's id,
-- then its fields' names and values); and each entry's number of fields. The server needs far longer for a table than a string.
--#include "../includes/lists.lua"

local streams = KEYS
local group, consumer, entries_left, bytes_left = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
local most_of_stream = slice(ARGV, 5)
local has_delivered = false

-- The server holds up to four copies of what a script reads, so this is a fifth of a plain read.
local LARGEST_STEP = 20
-- Nothing is known of the entries' size yet. Asking for two shows at once that a single entry is the last.
local FIRST_STEP = 2
local ENDING, STRINGS = 1, 2

local function add_entries(found, entries)
  local strings = found[STRINGS]
  local string_count, length = #strings, #found
  for i = 1, #entries do
    local id, fields = entries[i][1], entries[i][2]
    found[length + i] = #fields == 2 and 1 or math.floor(#fields / 2)
    strings[string_count + 1] = id
    for j = 1, #fields do
      local name_or_value = fields[j]
      strings[string_count + 1 + j] = name_or_value
      bytes_left = bytes_left - #name_or_value
    end
    string_count = string_count + 1 + #fields
  end
  entries_left = entries_left - #entries
  has_delivered = has_delivered or #entries > 0
end

-- Reads up to `most` entries of a stream, in steps that double.
local function read_stream(stream, most)
  local found, step = {'more', {}}, FIRST_STEP
  while found[ENDING] == 'more' and most > 0 and entries_left > 0 and bytes_left > 0 do
    step = math.min(step, LARGEST_STEP, most, entries_left)
    -- An error must not hide the entries that are delivered already. The caller meets it again when it reads this stream alone.
    local call = has_delivered and redis.pcall or redis.call
    local reply = call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', step, 'STREAMS', stream, '>') or {}

    local entries = reply[1] and reply[1][2] or {}
    add_entries(found, entries)
    if #entries < step then found[ENDING] = reply.err and 'failed' or 'emptied' end
    most = most - step
    step = 2 * step
  end
  return found
end

local all = {}
for i, stream in ipairs(streams) do
  all[i] = read_stream(stream, tonumber(most_of_stream[i]))
  -- A stream that has failed may be owed the rest.
  if all[i][ENDING] == 'failed' or entries_left == 0 or bytes_left <= 0 then break end
end
return all
