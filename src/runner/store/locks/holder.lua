--#include "rules.lua"

-- Whether either key of a lock has a value that begins with `prefix`.
local function is_held_with(shared, scoped, prefix)
  local function has_prefix(key) return string.sub(lock_holder(key) or '', 1, #prefix) == prefix end
  return has_prefix(shared) or has_prefix(scoped)
end
