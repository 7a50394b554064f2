-- Charges tasks that have started with their permits to their rates, and admits the next ones.
-- KEYS: stream, the limits' keys.
-- ARGV: the id of each task, and that of its entry.
-- Returns the µs until the next timer.
--#include "rules.lua"

local limits = open_limits(KEYS[1])
-- A write that a full server accepts.
limits.check_access()
for i = 1, #ARGV, 2 do
  local id, entry = ARGV[i], ARGV[i + 1]
  limits.charge(id, entry)
end
limits.commit(true)
return limits.next_timer()
