-- Removes a key's expiry, so that Redis does not evict it under a `volatile` policy. Returns whether it has none now, since
-- the user may lack PERSIST.
local function persist(key) return redis.pcall('PTTL', key) == -1 or redis.pcall('PERSIST', key) == 1 end
