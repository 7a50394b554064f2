-- Goes before an attempt, a look or a release, in the same script. Puts back the progress that a former leader knows,
-- unless another term has begun. So it is there before anybody can win the lease.
-- KEYS: lease, term.
-- ARGV: id, the token of the caller's last term, its longest ttl (ms), the three fields of includes/progress.lua, and then
-- the arguments of the other script. They end with the claim of includes/claim.lua, after the word 'ephemeral' if a missing
-- record is a new group.
-- Returns 'undated' if it needs the claim's ages. Otherwise the other script goes on.
--#include "includes/check_write.lua"
--#include "includes/claim.lua"
--#include "includes/held.lua"
--#include "includes/loss.lua"
--#include "includes/progress.lua"

local _, term_key = unpack(KEYS)
local id, token, known_ttl, saved, checkpoint, period = unpack(ARGV)
local is_ephemeral, claim = ARGV[#ARGV - 1] == 'ephemeral', ARGV[#ARGV]
local ARGV = {unpack(ARGV, 7)}

-- Whether the record is that of the caller's term, or may have lost that term. The second result is any reply of the script.
local function accepts_offer()
  local latest, holder, won_on = unpack(redis.call('HMGET', term_key, 'token', 'holder', 'won_on'))
  if is_ephemeral and not latest then return false end
  -- A record without a holder was forgotten. One with a marked holder has only skipped to this token.
  if latest == token and not (holder and is_parked(holder)) then return holder == id end
  if latest and (tonumber(latest) or 0) > tonumber(token) then return false end
  -- On a server whose clock is behind, a later term can have a smaller token. Without INFO, it looks like an old snapshot.
  if won_on and won_on == claimed_id(claim) then return false, not is_fresh(claim) and {'undated'} end

  -- This also raises the floor, so that the next term's saves have larger versions.
  return true, note_loss(term_key, {floor = tonumber(token), known_ttl = tonumber(known_ttl), claim = claim})
end

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end
local is_accepted, undated = accepts_offer()
if undated then return undated end
if is_accepted then write_progress(term_key, nil, saved, checkpoint, period) end
