-- Lets another consumer search through the pending entries, if this one does so now.
-- KEYS: search.
-- ARGV: consumer.
local search_key = KEYS[1]
local consumer = ARGV[1]

local search = redis.call('GET', search_key)
if search and string.match(search, ' (.*)$') == consumer then redis.call('DEL', search_key) end
