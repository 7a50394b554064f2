-- Whether the instance with this id holds the lease, in the term with this token.
local function holds_lease(lease, term_key, id, token)
  return redis.call('GET', lease) == id and redis.call('HMGET', term_key, 'token')[1] == token
end
