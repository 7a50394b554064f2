-- The fence if the lease may be on another node than the data: a key beside the data has the highest token that has
-- written there, and bars lower ones.
-- KEYS: that key, twice.
-- ARGV: id, token. The script behind it has its own keys and arguments from KEYS[3] and ARGV[3] on.
local function leads()
  local mark = redis.call('GET', KEYS[1])
  if mark and tonumber(mark) > tonumber(ARGV[2]) then return false end
  -- A server that is out of memory accepts DEL, and after a script's first write it lets the script finish.
  redis.call('DEL', KEYS[1])
  redis.call('SET', KEYS[1], ARGV[2])
  return true
end
