-- Reads the entries of a group's standbys, which store/standbys.rs parses. Writes nothing.
-- KEYS: lease, term.
-- ARGV: the field of each slot.
-- Returns 'standbys', the server's time (Unix ms), and the list of entries, with nil for an empty slot.
--#include "../../../../lua/time.lua"

local term_key = KEYS[2]
local slots = ARGV

return {'standbys', digits(server_millis()), redis.call('HMGET', term_key, unpack(slots))}
