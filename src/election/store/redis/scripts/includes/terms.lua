-- What succession learns from the recorded terms. succession.rs has the rules. Times are in µs.

local DEFAULT_RANK = '6553509223372036854775808'

-- The term with this number, if it is recorded.
local function read_term(term_key, number)
  local slot = string.format('%d', number % RING_SIZE)
  local entry, more = unpack(redis.call('HMGET', term_key, 'term:' .. slot, 'rank:' .. slot))
  local token, since, ended, ending, id = (entry or ''):match('^(%d+) (%d+) (%S+) (%S+) (.*)')
  if not token then return end
  local rank, standbys = (more or ''):match('^' .. token .. ' (%d+) (%d+)')
  return {token = token, id = id, since = since, lasted = (tonumber(ended) or math.huge) - since, ending = ending,
    has_failed = ending == 'open' or ending == 'lead_ended' or ending == 'silent',
    rank = rank or DEFAULT_RANK, standbys = standbys or 0}
end

-- If the group is unstable, returns how many terms show that, and when the first began. It reads from the newest term
-- back, so that a healthy group costs one read. With `only_failures`, short terms do not count.
local function unstable_terms(term_key, now, only_failures)
  local last, runs = unpack(redis.call('HMGET', term_key, 'terms', 'runs'))
  local all_failed, has_risen, instances, newest = true, true, 0, nil
  for count = 1, RING_SIZE do
    local term = read_term(term_key, (tonumber(last) or 0) + 1 - count)
    if not term or now - term.since >= UNSTABLE_PERIOD_US then return end
    if term.ending == 'stepped_down' or term.ending == 'resigned' then return end
    if not term.has_failed then
      if runs or only_failures or term.lasted >= SHORT_TERM_US then return end
      all_failed = false
    end
    if newest and term.rank >= newest.rank then has_risen = false end
    newest = newest or term
    -- A deploy stops each instance once: the standbys, the leader, and one that is restarting.
    instances = math.max(instances, term.standbys + 2)
    if count >= UNSTABLE_TERMS and (all_failed or count > instances and not has_risen) then return count, term.since end
  end
end
