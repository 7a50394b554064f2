-- Tells an instance whether to keep a worker free for the next task of a rate.
--#include "lane_name.lua"
--#include "lane_record.lua"

-- 1 if a task waits in the line of a rate that the script has loaded, and otherwise 0.
local function has_line_at_a_rate(limits)
  for _, lane in pairs(limits.lanes) do
    if is_rate(lane) and has_line(lane) then return 1 end
  end
  return 0
end
