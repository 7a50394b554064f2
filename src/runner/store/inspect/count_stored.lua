-- Counts a queue's stored schedules.
-- KEYS: their names by due time.
-- Returns how many there are, and how many of them are active, due and paused.
--#include "../../../lua/time.lua"

local by_due_time = KEYS[1]

return {
  redis.call('ZCARD', by_due_time),
  redis.call('ZCOUNT', by_due_time, '-inf', '(' .. digits(NEVER_DUE_SCORE)),
  redis.call('ZCOUNT', by_due_time, '-inf', digits(server_millis())),
  redis.call('ZCOUNT', by_due_time, digits(PAUSED_SCORE), '+inf'),
}
