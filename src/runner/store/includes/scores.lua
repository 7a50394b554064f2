-- A score of a sorted set as a number. Lua 5.4 does not read an infinite one, which another producer can write.
local function read_score(score) return tonumber(score) or (score == '-inf' and -math.huge or math.huge) end
