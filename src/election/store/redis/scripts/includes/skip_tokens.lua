--#include "held.lua"

-- Records `floor` as the group's last fencing token, so that the next one is larger, whichever release of this crate wins.
-- Call it only while no term holds the lease. `last_holder` is the term key's field `holder`, or false.
local function skip_tokens(term_key, floor, last_holder)
  redis.call('HSET', term_key, 'token', floor)
  -- The last holder has not led with this token. `parked_by` marks its id, so that no reader takes it for that token's leader.
  if last_holder and not is_parked(last_holder) then redis.call('HSET', term_key, 'holder', parked_by(last_holder)) end
end
