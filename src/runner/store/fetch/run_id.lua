-- Returns the id of the server's process, or nil if the user may not ask for it.
-- KEYS: stream, which only selects the node of a cluster.

-- From Redis 7 on, asking first keeps a refusal out of the ACL log. `acl_check_cmd` throws if INFO is disabled.
local asked, allowed = pcall(function() return redis.acl_check_cmd('INFO', 'server') end)
if asked and not allowed then return false end

local text = redis.pcall('INFO', 'server')
return type(text) == 'string' and text:match('\nrun_id:(%w+)') or false
