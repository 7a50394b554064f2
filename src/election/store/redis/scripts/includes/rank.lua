-- A rank is text of a fixed width: five digits for failures, then the priority. A better rank sorts higher.
-- The term key has the field `ranked` once an instance has had another rank than the default, or was named as a successor.

local DEFAULT_RANK = '6553509223372036854775808'

-- Returns a text that sorts above every real rank, since those start with at most 65535.
local function top_rank() return '9' end

-- Returns a rank's priority, as text of a fixed width. A higher one sorts higher.
local function priority(rank) return rank:sub(6) end
