-- Creates a group that reads a stream from its first entry, and the stream if there is none.
-- KEYS: stream.
-- ARGV: group.
local stream = KEYS[1]
local group = ARGV[1]

-- Changes nothing. After a script's first write, a server that is out of memory lets it finish.
redis.call('XACK', stream, group, '0-0')
return redis.call('XGROUP', 'CREATE', stream, group, '0-0', 'MKSTREAM')
