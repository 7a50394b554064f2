-- Shows readers the strict wins that enough replicas have acknowledged. Returns the text of INFO stats.
-- KEYS: the term key of each win.
local term_keys = KEYS

for _, term_key in ipairs(term_keys) do redis.call('HDEL', term_key, 'unconfirmed') end
return redis.call('INFO', 'stats')
