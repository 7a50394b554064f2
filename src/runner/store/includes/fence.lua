-- Ends the script unless its caller leads. Include this first: it takes its keys and arguments off the front.
-- KEYS: two, as the kind of fence says.
-- ARGV: the kind of fence, the leader's id, its token.
local fence = {kind = ARGV[1], id = ARGV[2], token = ARGV[3], first_key = KEYS[1], second_key = KEYS[2]}
for _ = 1, 2 do table.remove(KEYS, 1) end
for _ = 1, 3 do table.remove(ARGV, 1) end

-- Each kind but 'none' writes. After a script's first write, a server that is out of memory lets it finish.
if fence.kind == 'lease' then
  -- Lease and data are on one server. The keys are the lease and the term.
  redis.call('HDEL', fence.second_key, '')
  if redis.call('GET', fence.first_key) ~= fence.id or redis.call('HGET', fence.second_key, 'token') ~= fence.token then
    return redis.status_reply('NOTLEADER')
  end
elseif fence.kind == 'token' then
  -- The lease may be on another node. A key beside the data has the highest token that has written there.
  local highest = redis.call('GET', fence.first_key)
  if highest and tonumber(highest) > tonumber(fence.token) then return redis.status_reply('NOTLEADER') end
  redis.call('DEL', fence.first_key)
  redis.call('SET', fence.first_key, fence.token)
elseif fence.kind == 'write' then
  -- Any instance may run the script. The key does not exist.
  redis.call('DEL', fence.first_key)
end
