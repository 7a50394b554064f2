-- The scores of `limit-timers` and `limit-checks`, which are Unix µs.
--#include "../../../lua/time.lua"

-- After how many µs repair.lua first checks that an admitted task still exists.
local FIRST_CHECK = 1000000

-- It rounds up, so that nothing is due early.
local function to_score(micros) return digits(math.ceil(micros)) end
