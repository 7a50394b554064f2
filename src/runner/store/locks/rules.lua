-- The rules for taking a unique task's lock. A lock's *scope* is a hash of its stream and its task's name. Locks with different
-- scopes do not exclude each other, so a lock has two possible keys. A task prefers the *shared* key, the only one that Go
-- knows. It takes its *scoped* key if a task of another scope holds the shared one.
--#include "../includes/messages.lua"

-- The value of a lock, if it is held. A key of another type counts as held, with an empty value. After any other error the lock
-- counts as free, since that error recurs when it is set.
local function lock_holder(key)
  local holder
  if redis.acl_check_cmd and redis.acl_check_cmd('GET', key) then
    holder = redis.pcall('GET', key)
  else
    -- The documented ACL of a producer has SET, but not GET. So this swaps the value out, and puts it back.
    holder = redis.pcall('SET', key, '', 'XX', 'GET', 'KEEPTTL')
    if type(holder) == 'string' then redis.call('SET', key, holder, 'KEEPTTL') end
  end
  if type(holder) ~= 'table' then return holder end

  local has_other_type = string.find(holder.err, 'WRONGTYPE Operation', 1, true)
  if has_other_type then return '' end
  return nil
end

-- Chooses the key for a lock with this value: the shared one, or the scoped one if another scope holds the shared one.
-- Returns that key, and whether an earlier attempt has already set it. If the task is a duplicate, the key is nil, and the
-- second result means nothing.
local function choose_lock(shared, scoped, value)
  -- A scope is `@` and 16 characters. It ends the scoped key and the lock's value.
  local SCOPE_BYTES = 17

  local scoped_holder = lock_holder(scoped)
  if scoped_holder == value then return scoped, true end
  if scoped_holder then return nil, true end

  local holder = lock_holder(shared)
  if not holder then return shared, false end
  local scope = string.sub(scoped, -SCOPE_BYTES)
  -- In older formats, this task's own lock can be stored without the scope.
  if holder == value or holder .. scope == value then return shared, true end

  local holder_scope = string.match(holder, '@%w+$')
  local has_other_scope = holder_scope and #holder_scope == #scope and holder_scope ~= scope
  if has_other_scope then return scoped, false end
end

-- Puts the lock's key into a message, so that any worker releases it. Returns nil for an unknown layout.
local function with_lock(message, key)
  local name = string.sub(key, #'taskrunner:unique:' + 1)
  return with_unique_key(message, name)
end
