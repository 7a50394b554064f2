-- Charges tasks that have started with their permits to their rates, and admits the next ones.
-- KEYS: those of `queue`.
-- ARGV: a seed for ids; then the id of each task, and that of its entry.
-- Returns the µs until the next timer, and whether further tasks wait for those rates (1 or 0).
--#include "../includes/lists.lua"
--#include "awaited.lua"
--#include "rules.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  seed = ARGV[1],
}
local started = slice(ARGV, 2)

local limits = open_limits(queue)
-- A write that a full server accepts.
limits.check_access()
for i = 1, #started, 2 do
  local id, entry = started[i], started[i + 1]
  limits.charge(id, entry)
end
limits.commit(true)
return {limits.next_timer(), has_line_at_a_rate(limits)}
