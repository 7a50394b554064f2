-- Reads the server's eviction policy.
--#include "server_info.lua"

-- If the server evicts keys, adds its policy and its id to a reply.
local function with_eviction_policy(reply)
  if reply.err then return reply end

  local memory = read_info('memory')
  local policy = info_field(memory, 'maxmemory_policy')
  if not policy or policy == 'noeviction' or info_field(memory, 'maxmemory') == '0' then return reply end
  return {'evicts', policy, info_field(read_info('server'), 'run_id') or '', reply}
end
