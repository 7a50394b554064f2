-- Whether the caller of a script leads. If not, the script replies with the status NOTLEADER. `fence` has the `kind` of
-- check, its two `keys`, and the leader's `id` and `token`.
-- Each kind but 'none' writes. After a script's first write, a server that is out of memory lets it finish.
local function passes_fence(fence)
  local key, term = unpack(fence.keys)
  if fence.kind == 'lease' then
    -- Lease and data are on one server. The keys are the lease and the term.
    redis.call('HDEL', term, '')
    return redis.call('GET', key) == fence.id and redis.call('HGET', term, 'token') == fence.token
  elseif fence.kind == 'token' then
    -- The lease may be on another node. A key beside the data has the highest token that has written there.
    local highest = redis.call('GET', key)
    if highest and tonumber(highest) > tonumber(fence.token) then return false end
    -- A write that needs no memory, and that SET undoes. After a DEL, a migrating slot would refuse the SET.
    redis.call('PEXPIRE', key, '86400000')
    redis.call('SET', key, fence.token)
  elseif fence.kind == 'write' then
    -- Any instance may run the script. The key does not exist.
    redis.call('DEL', key)
  end
  return true
end
