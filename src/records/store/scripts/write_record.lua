-- Sets fields of the term key, unless another term has begun or the fields have changed since they were read.
-- KEYS: lease, term.
-- ARGV: token (0 for a record without terms), the revision that was read, then fields and values, which may include a new revision.
-- Returns 1, or 0 if it has set nothing.
--#include "../../../election/store/redis/scripts/includes/check_write.lua"
--#include "../../../election/store/redis/scripts/includes/term_key.lua"

local lease, term_key = unpack(KEYS)
local token, revision, fields = ARGV[1], ARGV[2], {unpack(ARGV, 3)}

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local term = read_fields(term_key, {'token', 'holder', 'revision'})
if (term.token or '0') ~= token then return 0 end
if holder and holder ~= term.holder then return 0 end
if (term.revision or '') ~= revision then return 0 end

redis.call('HSET', term_key, unpack(fields))
return 1
