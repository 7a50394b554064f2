-- Tells from the history whether a group is *unstable*: its latest terms of leadership all failed or were short.
-- The election then ignores ranks. succession.rs has the rules. Times are in µs.
--#include "terms.lua"

-- A deploy stops each instance once: the standbys, the leader, and one that is restarting. This counts the last two.
local NON_STANDBYS = 2

-- Whether this term is a sign of instability: it is recent, and has failed or was short without a good reason.
-- With `only_failures`, a short term does not count.
local function is_unstable_term(term, now, only_failures)
  if now - term.since >= UNSTABLE_PERIOD_US then return false end
  if term.has_failed then return true end
  if only_failures or term.lasted >= SHORT_TERM_US then return false end
  return term.ending ~= 'stepped_down' and term.ending ~= 'resigned'
end

-- If the group is unstable, returns how many terms show that, and when the first began. It reads from the newest term
-- back, so that a healthy group costs one read. Short terms do not count with `only_failures`, or if the group records the
-- `runs` of a job, which have their own results.
local function unstable_terms(term_key, now, only_failures)
  local terms, runs = unpack(redis.call('HMGET', term_key, 'terms', 'runs'))
  local newest = tonumber(terms) or 0

  local newest_rank
  local newest_outranks_all = true
  local all_failed = true
  local instances = 0
  for count = 1, RING_SIZE do
    local term = read_term(term_key, newest + 1 - count)
    if not term or not is_unstable_term(term, now, only_failures or runs) then return end

    if count == 1 then
      newest_rank = term.rank
    elseif term.rank >= newest_rank then
      newest_outranks_all = false
    end
    if not term.has_failed then all_failed = false end
    instances = math.max(instances, term.standbys + NON_STANDBYS)

    -- A rolling deploy can explain short terms, but not a row of failures.
    -- It ends at most one term for each instance, or it has brought in a leader with a better rank than those before.
    local may_be_deploy = not all_failed and (count <= instances or newest_outranks_all)
    if count >= UNSTABLE_TERMS and not may_be_deploy then return count, term.since end
  end
end
