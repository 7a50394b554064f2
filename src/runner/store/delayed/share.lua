-- Moves delayed tasks that are still there from one set to another.
-- KEYS: the source, the target.
-- ARGV: the score and the member of each.
--#include "../includes/access.lua"

local source, target = KEYS[1], KEYS[2]

check_access(source, 'ZREM')
check_access(target, 'ZADD')
for i = 1, #ARGV, 2 do
  if redis.call('ZREM', source, ARGV[i + 1]) == 1 then redis.call('ZADD', target, ARGV[i], ARGV[i + 1]) end
end
