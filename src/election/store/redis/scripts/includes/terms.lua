-- What succession learns from the recorded terms. succession.rs has the rules. Times are in µs.

local DEFAULT_RANK = '6553509223372036854775808'

-- The term with this number, if it is recorded.
local function read_term(term_key, number)
  local entry, rank = unpack(redis.call('HMGET', term_key, 'term:' .. number % 50, 'rank:' .. number % 50))
  local token, since, ended, ending, id = (entry or ''):match('^(%d+) (%d+) (%S+) (%S+) (.*)')
  return token and {id = id, since = since, lasted = (tonumber(ended) or math.huge) - since, ending = ending,
    rank = (rank or ''):match('^' .. token .. ' (%d+)') or DEFAULT_RANK}
end

-- If a group with this many standbys is unstable, returns how many terms show that, and when the first began.
local function unstable_terms(term_key, standbys, now)
  local last, runs = unpack(redis.call('HMGET', term_key, 'terms', 'runs'))
  local all_failed, is_deploy, newest = true, true, nil
  for count = 1, math.max(5, standbys + 3) do
    local term = read_term(term_key, (tonumber(last) or 0) + 1 - count)
    if not term or now - term.since >= 3600e6 then return end
    if term.ending ~= 'open' and term.ending ~= 'lead_ended' and term.ending ~= 'silent' then
      if runs or term.lasted >= 60e6 then return end
      all_failed = false
    end
    if newest and term.rank >= newest.rank then is_deploy = false end
    newest = newest or term
    if count >= 5 and (all_failed or count >= standbys + 3 and not is_deploy) then return count, term.since end
  end
end
