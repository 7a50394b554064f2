-- A leader's *checkpoint* is in two fields of the term key:
--   checkpoint   the user's bytes, which only a leader reads
--   saved        `TOKEN NUMBER TIME SIZE`: the term that has saved it, which of its saves that was, when (µs), and the
--                number of bytes
-- The token and the number are its *version*. It never falls, so a late write replaces nothing newer.

-- Returns the field `saved` for a new checkpoint. All but the value are text.
local function pack_saved(token, number, time, value) return table.concat({token, number, time, #value}, ' ') end

local function parse_version(saved)
  local token, number = (saved or ''):match('^(%d+) (%d+) ')
  return tonumber(token) or 0, tonumber(number) or 0
end

-- Whether the store lacks the checkpoint that `saved` describes, and has no newer one. `term_token` is the caller's if it
-- holds the lease.
local function lacks_checkpoint(term_key, saved, term_token)
  local stored, taken_back = unpack(redis.call('HMGET', term_key, 'saved', 'taken_back'))
  local stored_token, stored_number = parse_version(stored)
  local token, number = parse_version(saved)
  -- An operator has lowered the group's token, which must not block all later saves. But a lease that was taken back may
  -- really have had a successor.
  if term_token and stored_token > tonumber(term_token) then return taken_back ~= term_token end
  return stored_token < token or stored_token == token and stored_number < number
end

-- Stores a checkpoint, unless the store has it or a newer one.
local function write_checkpoint(term_key, saved, value, term_token)
  if lacks_checkpoint(term_key, saved, term_token) then
    redis.call('HSET', term_key, 'saved', saved, 'checkpoint', value)
  else
    -- WAIT covers only the writes of its own connection, and another one may have written this checkpoint.
    redis.call('HSET', term_key, 'saved', redis.call('HMGET', term_key, 'saved')[1])
  end
end
