-- Reads undelivered entries until it has enough of them, or enough bytes. XREADGROUP can only count entries.
-- KEYS: stream.
-- ARGV: group, consumer, most entries, the bytes after which it stops.
-- Returns a list of all their strings (each entry's id, then its fields' names and values), followed by each entry's number
-- of fields. The reply is flat because the server needs far longer for a nested table than for a string.

local stream = KEYS[1]
local group, consumer, most, bytes_left = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])

-- The server holds up to four copies of what a script reads, so this is a fifth of a plain read.
local STEP = 20

local strings, string_count = {}, 0
local reply, entry_count = {strings}, 0

while entry_count < most and bytes_left > 0 do
  local step = math.min(STEP, most - entry_count)
  -- An error must not hide the entries that are delivered already. The next call meets it again.
  local call = entry_count == 0 and redis.call or redis.pcall
  local found = call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', step, 'STREAMS', stream, '>')
  local entries = found and found[1] and found[1][2]
  if not (entries and entries[1]) then break end

  for i = 1, #entries do
    local id, fields = entries[i][1], entries[i][2]
    entry_count = entry_count + 1
    reply[1 + entry_count] = #fields == 2 and 1 or math.floor(#fields / 2)

    string_count = string_count + 1
    strings[string_count] = id
    for j = 1, #fields do
      local name_or_value = fields[j]
      string_count = string_count + 1
      strings[string_count] = name_or_value
      bytes_left = bytes_left - #name_or_value
    end
  end
end
return reply
