-- Records when the lease of a group with runs was last renewed, in µs. If its leader dies, that is when the run has ended.
--#include "../../../../../lua/time.lua"

local function note_renewal(term_key) redis.call('HSET', term_key, 'renewed', digits(server_micros())) end
