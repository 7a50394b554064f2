-- Deletes results of dead tasks, if they have the expected expiry.
-- KEYS: records, expiries.
-- ARGV: a JSON list of [the dead letter's id, the record's name, its expiry].
-- Returns the same three values for each such result that has another expiry.
local others = {}
for _, failure in ipairs(redis.pcall('EXISTS', KEYS[1]) == 1 and cjson.decode(ARGV[1]) or {}) do
  local letter, name, expected = unpack(failure)
  local expiry = string.find(redis.call('HGET', KEYS[1], name) or '', '^dead ') and redis.call('ZSCORE', KEYS[2], name)
  if expiry == expected then
    redis.call('HDEL', KEYS[1], name)
    redis.call('ZREM', KEYS[2], name)
  elseif expiry then
    for _, value in ipairs({letter, name, expiry}) do others[#others + 1] = value end
  end
end
return others
