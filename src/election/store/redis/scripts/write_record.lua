-- Sets fields of the term key, unless another term has begun or the fields have changed since they were read.
-- KEYS: lease, term. ARGV: token, the revision that was read, then fields and values, which include a new revision.

local refused = check_write()
if refused then return refused end

local holder = redis.call('GET', KEYS[1])
local term = redis.call('HMGET', KEYS[2], 'token', 'holder', 'revision')
if term[1] ~= ARGV[1] or (holder and holder ~= term[2]) or (term[3] or '') ~= ARGV[2] then return 0 end
redis.call('HSET', KEYS[2], unpack(ARGV, 3))
return 1
