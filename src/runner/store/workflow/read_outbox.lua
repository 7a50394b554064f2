-- Deletes the delivered messages from an outbox, and reads the next ones, until its budget is spent.
-- An outbox is a sorted set of messages for other queues, scored by their numbers.
-- KEYS: records, expiries, outbox.
-- ARGV: who forwards them, the number after which to read, the numbers of those delivered.
-- Returns for each its number, kind, target, lock, batch and the whole message; none while somebody else forwards.
--#include "../includes/access.lua"
--#include "../includes/emptied.lua"
--#include "outbox.lua"
--#include "records.lua"

local hash, expiries, outbox = unpack(KEYS, 1, 3)
local caller, after = ARGV[1], ARGV[2]
-- For how long nobody else forwards after the caller has read messages.
local FORWARDER_LASTS_MS = 3000

-- Returns the first message in a range of numbers, or nil. Messages are read one by one, since a whole range could be too large.
local function first_message(from, to)
  -- A migrating cluster slot refuses the outbox once this script has emptied it. `call_or` then returns the empty list.
  return call_or({}, 'ZRANGE', outbox, from, to, 'BYSCORE', 'LIMIT', '0', '1')[1]
end

-- Deletes the message with this number, if it is still there.
local function delete_message(number)
  local packed = first_message(number, number)
  -- No message is empty, so '' removes nothing. `call_or` ignores a migrating slot's refusal of an emptied outbox.
  call_or(0, 'ZREM', outbox, packed or '')
end

-- Returns the rows of the messages that follow this number, until the budget is spent.
local function read_rows_after(last_number)
  local rows = {}
  local bytes_left = BUDGET_BYTES
  while #rows < BUDGET_TASKS and bytes_left > 0 do
    local packed = first_message('(' .. last_number, '+inf')
    if not packed then break end

    local row, number = outbox_row(packed)
    rows[#rows + 1] = row
    last_number = number
    bytes_left = bytes_left - #packed
  end
  return rows
end

local records = open_records(hash, expiries)
check_access(outbox, 'ZREM')
for i = 3, #ARGV do delete_message(ARGV[i]) end

local forwarder = records.get('forwarder')
if forwarder and forwarder ~= caller then return {} end

local rows = read_rows_after(after)
if #rows > 0 then
  records.put('forwarder', FORWARDER_LASTS_MS, caller)
else
  records.delete('forwarder')
end
records.commit()
return rows
