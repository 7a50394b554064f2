-- What strict mode adds to an attempt, a renewal and a restore. The caller then waits for a *quorum* of
-- replicas to acknowledge the script's writes. store/strict.rs has the rules.
--#include "count_replicas.lua"
--#include "data_set.lua"

-- Reads the server's data set, and counts its replicas. Returns nil and an error reply if no quorum is safe
-- here, or a table of:
--   id       the data set's
--   is_new   whether no quorum has acknowledged it yet
--   count    what `count_replicas` returns, in a list
local function check_replicas(term_key, replicas, longest)
  local id, attached = read_data_set(replicas)
  if type(id) == 'table' then return nil, id end

  local recorded = redis.call('HMGET', term_key, 'longest')[1]
  local count = {count_replicas(term_key, attached, replicas, math.max(longest, tonumber(recorded) or 0))}
  return {id = id, is_new = id ~= recorded_data_set(term_key), count = count}
end

-- Returns the last item of a reply: a list of the data set's id and the count. Without a win, the id is empty
-- unless the caller has to confirm it. Outside strict mode there is no data set, and no such item.
local function describe_data_set(data_set, is_win)
  if not data_set then return nil end
  return {(is_win or data_set.is_new) and data_set.id or '', unpack(data_set.count)}
end
