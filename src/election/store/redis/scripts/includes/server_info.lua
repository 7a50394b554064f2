-- Reads the server's INFO. A user may lack the permission, and some rented servers refuse it in scripts.

-- Returns the text of a section, or an empty one if the server does not tell it.
local function read_info(section)
  -- From Redis 7 on, asking first keeps a refusal out of the ACL log. The call fails if INFO is disabled.
  local asked, allowed = pcall(function() return redis.acl_check_cmd('INFO', section) end)
  if asked and not allowed then return '' end

  local text = redis.pcall('INFO', section)
  return type(text) == 'string' and text or ''
end

-- Returns a field's value in the text of a section, or nil.
local function info_field(text, field)
  -- A plain search is much faster than a pattern that is tried at every position.
  local _, colon = text:find('\n' .. field .. ':', 1, true)
  return colon and text:match('^%S+', colon + 1)
end

-- How often these commands were called since the server has started, or has reset its statistics.
local function count_calls(...)
  local stats, count = read_info('commandstats'), 0
  for _, command in ipairs({...}) do
    local field = info_field(stats, 'cmdstat_' .. command) or ''
    count = count + tonumber(field:match('^calls=(%d+)') or 0)
  end
  return count
end
