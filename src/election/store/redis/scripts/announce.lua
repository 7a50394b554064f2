-- Notifies all followers of a release, once the successor has had its head start.
-- KEYS: lease, term.
-- ARGV: the released token.
local lease = unpack(KEYS)
local token = unpack(ARGV)

redis.call('PUBLISH', lease .. ':wake', token)
return {'released'}
