-- Moves delayed tasks that are still there from one set to another.
-- KEYS: the source, the target.
-- ARGV: the score and the member of each.
--#include "../includes/access.lua"
--#include "../includes/emptied.lua"

local source, target = KEYS[1], KEYS[2]

check_access(source, 'ZREM')
for i = 1, #ARGV, 2 do
  local score, member = ARGV[i], ARGV[i + 1]
  if call_or(false, 'ZSCORE', source, member) then
    redis.call('ZADD', target, score, member)
    redis.call('ZREM', source, member)
  end
end
