-- Reads the server's eviction policy.

local function info(section, field)
  local text = redis.pcall('INFO', section)
  return type(text) == 'string' and text:match('\n' .. field .. ':(%S+)')
end

-- If the server evicts keys, adds its policy and its id to a reply.
local function with_eviction_policy(reply)
  -- From Redis 7 on, asking first keeps a refusal out of the ACL log. The call fails if INFO is disabled.
  local asked, allowed = pcall(function() return redis.acl_check_cmd('INFO', 'memory') end)
  if reply.err or (asked and not allowed) then return reply end

  local policy = info('memory', 'maxmemory_policy')
  if not policy or policy == 'noeviction' or info('memory', 'maxmemory') == '0' then return reply end
  return {'evicts', policy, info('server', 'run_id') or '', reply}
end
