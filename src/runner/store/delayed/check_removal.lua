-- Fails if delayed tasks cannot be removed. Checked before they are added elsewhere.
-- KEYS: delayed tasks.
--#include "../includes/fence.lua"

local delayed = KEYS[1]

-- A name that no entry has.
local none = ''
while redis.call('ZSCORE', delayed, none) do none = none .. '-' end
return redis.call('ZREM', delayed, none)
