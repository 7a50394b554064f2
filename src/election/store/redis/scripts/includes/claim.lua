-- A *claim* says what the caller takes this server for: `ID LOSSES`, and optionally `ID_AGE KEYS_AGE` (ms). A script gets it as
-- its last argument. redis/identity.rs has the rules, and store/loss.rs those for a claim that proves to be wrong.

-- Returns the server's id, which changes with a restart or a promotion. It is nil if the server hides that.
local function claimed_id(claim) return claim:match('^%S+') end

-- Returns the server's losses, which change with a flush or an eviction. If the claim has them, it also returns for how long
-- the server has had its id, and for how long it has kept its keys too.
local function claimed_past(claim)
  local losses, id_age, keys_age = claim:match('^%S* (%S*) ?(%d*) ?(%d*)$')
  return losses, tonumber(id_age), tonumber(keys_age)
end

-- Whether the caller has just asked the server. Only then does a claim have ages.
local function is_fresh(claim) return claim:find(' .* ') end

-- Whether the id that a term key has recorded is another server's.
local function is_other_server(claim, recorded)
  local id = claimed_id(claim)
  return id and recorded and id ~= recorded
end
