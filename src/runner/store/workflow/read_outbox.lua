-- Deletes the messages that were delivered, and reads the next ones: at most 500, or about 1 MiB.
-- KEYS: records, expiries, outbox.
-- ARGV: who forwards them, the number after which to read, the numbers of those delivered.
-- Returns for each its number, kind, target, lock, batch and the whole message; none while somebody else forwards.
--#include "../includes/access.lua"
--#include "../includes/emptied.lua"
--#include "records.lua"

local hash, expiries, outbox = unpack(KEYS, 1, 3)
local forwarder, after = ARGV[1], ARGV[2]

local records = open_records(hash, expiries)
check_access(outbox, 'ZREM')
-- One by one, since a whole range could be too large.
local function first(from, to) return call_or({}, 'ZRANGE', outbox, from, to, 'BYSCORE', 'LIMIT', '0', '1')[1] end
for i = 3, #ARGV do call_or(0, 'ZREM', outbox, first(ARGV[i], ARGV[i]) or '') end
if (records.get('forwarder') or forwarder) ~= forwarder then return {} end
local messages, bytes_left = {}, BUDGET_BYTES
while #messages < 500 and bytes_left > 0 do
  local message = first('(' .. after, '+inf')
  if not message then break end
  local _, head = cmsgpack.unpack_one(message)
  head[6], messages[#messages + 1], after, bytes_left = message, head, head[1], bytes_left - #message
end
if #messages > 0 then records.put('forwarder', 3000, forwarder) else records.delete('forwarder') end
records.commit()
return messages
