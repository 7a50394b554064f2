-- The rules for taking a unique lock. `QueueKeys::lock_keys` explains its two keys.
--#include "../includes/messages.lua"

-- The value of a lock, or false. A key of another type counts as held. Other errors recur when the lock is set.
local function lock_holder(key)
  local holder
  if redis.acl_check_cmd and redis.acl_check_cmd('GET', key) then
    holder = redis.pcall('GET', key)
  else
    -- The documented ACL of a producer has SET, but not GET.
    holder = redis.pcall('SET', key, '', 'XX', 'GET', 'KEEPTTL')
    if type(holder) == 'string' then redis.call('SET', key, holder, 'KEEPTTL') end
  end
  if type(holder) == 'table' then return string.find(holder.err, 'WRONGTYPE Operation', 1, true) and '' end
  return holder
end

-- Returns the key to set, or nil for a duplicate, and whether an earlier attempt has set it.
local function choose_lock(shared, scoped, value)
  local holder, scope = lock_holder(scoped), string.sub(scoped, -17)
  if holder then return holder == value and scoped or nil, true end
  holder = lock_holder(shared)
  if not holder then return shared, false end
  -- An older leader makes the same value without the scope.
  if holder == value or holder .. scope == value then return shared, true end
  local theirs = string.match(holder, '@%w+$')
  if theirs and #theirs == #scope and theirs ~= scope then return scoped, false end
end

-- Puts the lock's key into a message, so that any worker releases it. Returns nil for an unknown layout.
local function with_lock(message, key)
  local name = string.sub(key, #'taskrunner:unique:' + 1)
  return with_unique_key(message, name)
end
