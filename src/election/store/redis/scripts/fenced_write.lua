-- Runs commands if a term is current, and returns their replies.
-- KEYS: lease and term, or else the key with the highest token; then the keys of the commands.
-- ARGV: 'lease' or 'key', id, token, how long the leader still leads (ms); then each command as its length and its words.
--
-- Otherwise no command runs, and it returns:
--   nil         a later term has begun
--   a string    the fence key's token, which is larger
--   NO_LEASE    this term does not hold the lease here
--   NO_GROUP    the same, and no term ever did
--   a number    the lease's remaining time (ms), which is shorter than the leader's

local lease, term_key = KEYS[1], KEYS[2]
local fence_key = KEYS[1]
local is_by_lease, id, token, leads_for = ARGV[1] == 'lease', ARGV[2], ARGV[3], tonumber(ARGV[4])
local words, first_command = ARGV, 5

if is_by_lease then
  local term_token, term_holder = unpack(redis.call('HMGET', term_key, 'token', 'holder'))
  local holder = redis.call('GET', lease)
  -- The token alone proves nothing: a server that returns to a snapshot while its clock is behind issues it again.
  if holder ~= id or term_holder ~= id or term_token ~= token then
    -- A replica's data may be stale. This write changes nothing, but a replica refuses it.
    local probe = redis.pcall('HDEL', term_key, '')
    if type(probe) == 'table' and probe.err:find('READONLY You') then return redis.error_reply('READONLY this is a replica') end
    if (tonumber(term_token) or 0) > tonumber(token) then return false end
    return redis.status_reply(term_token and 'NO_LEASE' or 'NO_GROUP')
  end
  -- The permission for PTTL is optional.
  local left = redis.pcall('PTTL', lease)
  if type(left) == 'number' and left >= 0 and left < leads_for then return left end
else
  local highest = redis.call('GET', fence_key) or '0'
  if not highest:match('^%d+$') then
    return redis.error_reply('ERR the fence key holds something other than a token; give the fence a key of its own')
  end
  if tonumber(highest) > tonumber(token) then return highest end
  if highest ~= token then redis.call('SET', fence_key, token) end
end

local replies, at = {}, first_command
while at <= #words do
  local last = at + words[at]
  replies[#replies + 1] = redis.call(unpack(words, at + 1, last))
  at = last + 1
end
return replies
