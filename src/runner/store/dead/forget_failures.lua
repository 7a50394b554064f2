-- Deletes results of dead tasks, if they have the expected expiry.
-- KEYS: records, expiries.
-- ARGV: a JSON list of [the dead letter's id, the record's name, its expiry].
-- Returns the same three values for each such result that has another expiry.
--#include "../includes/emptied.lua"

local records_key, expiries = KEYS[1], KEYS[2]
local json = ARGV[1]

local others = {}
for _, failure in ipairs(redis.pcall('EXISTS', records_key) == 1 and cjson.decode(json) or {}) do
  local letter, name, expected = unpack(failure)
  local expiry = string.find(call_or(false, 'HGET', records_key, name) or '', '^dead ') and redis.call('ZSCORE', expiries, name)
  if expiry == expected then
    redis.call('HDEL', records_key, name)
    redis.call('ZREM', expiries, name)
  elseif expiry then
    for _, value in ipairs({letter, name, expiry}) do others[#others + 1] = value end
  end
end
return others
