-- The history of a group's terms, which is a ring in the term key. Times are in µs.
--
-- The field `terms` counts them. The term with number N has these fields, where SLOT is N modulo RING_SIZE:
--   term:SLOT   `TOKEN SINCE ENDED ENDING ID`. ENDED is `-` until the release. ENDING is why it ended, or `open`.
--   rank:SLOT   `TOKEN RANK STANDBYS`: its leader's rank, and how many standbys it began with. This field is optional, so
--               one with another token is left from an earlier term.
--#include "../../../../../lua/time.lua"
--#include "rank.lua"

-- Returns the field for the entry of the term with this number.
local function term_field(number) return 'term:' .. number % RING_SIZE end

-- Whether this field of the term key, with this value, is the entry of the term with this token.
local function is_term_entry(field, value, token)
  return field:find('^term:') and value:match('^%d+') == token
end

-- Returns the token of the term with this number, if it is recorded.
local function read_term_token(term_key, number)
  local entry = redis.call('HMGET', term_key, term_field(number))[1] or ''
  return entry:match('^%d+')
end

-- Returns the term with this number, if it is recorded. If it was never released, `lasted` is infinite.
local function read_term(term_key, number)
  local slot = string.format('%d', number % RING_SIZE)
  local entry, rank_entry = unpack(redis.call('HMGET', term_key, 'term:' .. slot, 'rank:' .. slot))
  local token, since, ended, ending, id = (entry or ''):match('^(%d+) (%d+) (%S+) (%S+) (.*)')
  if not token then return end

  local rank, standbys = (rank_entry or ''):match('^' .. token .. ' (%d+) (%d+)')
  return {
    token = token,
    id = id,
    since = since,
    lasted = (tonumber(ended) or math.huge) - since,
    ending = ending,
    -- Its leader never released it, its job has failed, or its job has missed its heartbeat.
    has_failed = ending == 'open' or ending == 'lead_ended' or ending == 'silent',
    rank = rank or DEFAULT_RANK,
    standbys = standbys or 0
  }
end

-- Adds a term that has no end time as the newest, with this number.
local function append_term(term_key, number, token, since, ending, id)
  local entry = token .. ' ' .. since .. ' - ' .. ending .. ' ' .. id
  redis.call('HSET', term_key, 'terms', digits(number), term_field(number), entry)
end

-- Records the leader's rank and the count of standbys for the term with this number.
local function write_term_rank(term_key, number, token, rank, standbys)
  redis.call('HSET', term_key, 'rank:' .. number % RING_SIZE, token .. ' ' .. rank .. ' ' .. standbys)
end

-- Records why the term with this number ends, if it is open and has this token. It gets no end time yet.
local function write_term_ending(term_key, number, token, ending, id)
  local field = term_field(number)
  local entry = redis.call('HMGET', term_key, field)[1] or ''
  local since = entry:match('^' .. token .. ' (%d+) %- open ')
  if not since then return end

  redis.call('HSET', term_key, field, table.concat({token, since, '-', ending, id}, ' '))
end

-- Records when and why the term with this number has ended, if it has this token and no end time.
local function close_term(term_key, number, token, since, ended, ending)
  local field = term_field(number)
  local entry = redis.call('HMGET', term_key, field)[1] or ''
  local id = entry:match('^' .. token .. ' %d+ %- %S+ (.*)$')
  if not id then return end

  redis.call('HSET', term_key, field, table.concat({token, since, digits(ended), ending, id}, ' '))
end

-- Removes the newest term, if it has this token. `count` is the value of the field `terms`.
local function remove_newest_term(term_key, count, token)
  local number = tonumber(count) or 0
  if read_term_token(term_key, number) ~= token then return end

  redis.call('HDEL', term_key, term_field(number))
  redis.call('HSET', term_key, 'terms', count - 1)
end
