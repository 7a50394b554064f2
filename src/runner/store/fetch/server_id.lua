-- Returns an id that changes when the server restarts or is promoted, or nil if the user may not ask for it.
-- KEYS: stream, which only selects the node of a cluster.

local function read_info(section, field)
    -- From Redis 7 on, asking first keeps a refusal out of the ACL log. `acl_check_cmd` throws if INFO is disabled.
    local asked, allowed = pcall(function() return redis.acl_check_cmd('INFO', section) end)
    if asked and not allowed then return false end

    local text = redis.pcall('INFO', section)
    return type(text) == 'string' and text:match('\n' .. field .. ':(%w+)') or false
end

local process = read_info('server', 'run_id')
-- A promotion sets `master_replid2`. Unlike `master_replid`, it stays the same on a server that was never promoted.
-- A promoted one clears it after a long time without replicas. That counts as a change, which is the safe side.
return process and process .. (read_info('replication', 'master_replid2') or '')
