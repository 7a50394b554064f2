-- What an instance knows of its job's *progress*, and puts back after a loss. Each of these is empty if it is unknown:
--   saved, checkpoint   the two fields of checkpoint.lua
--   period              when the last successful run of `every` started (µs), which the term key has in its field `run`
--#include "checkpoint.lua"

-- Stores whichever of them is newer than the record's. `term_token` is the holder's, or nil for a former leader.
local function write_progress(term_key, term_token, saved, checkpoint, period)
  if saved ~= '' and lacks_checkpoint(term_key, saved, term_token) then
    write_checkpoint(term_key, saved, checkpoint, term_token)
  end
  if period == '' then return end

  local recorded = tonumber(redis.call('HMGET', term_key, 'run')[1]) or 0
  if recorded < tonumber(period) then redis.call('HSET', term_key, 'run', period) end
end
