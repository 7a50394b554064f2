-- Reads the server's time, and each group's lease and fields of its term key. A user without the right to TIME gets no time.
-- KEYS: lease and term of each group.
-- ARGV: whether to refuse a replica (1 or 0), then the fields.
-- Returns the time, and for each group its holder, the ms for which the lease lasts or is parked, the
-- names and values of the fields that it has, and what `describe_changed_server` returns for a free lease.
--#include "../../../lua/time.lua"
--#include "../../../election/store/redis/scripts/includes/check_write.lua"
--#include "../../../election/store/redis/scripts/includes/unconfirmed.lua"
--#include "../../../election/store/redis/scripts/includes/held.lua"
--#include "../../../election/store/redis/scripts/includes/new_server.lua"
--#include "../../../election/store/redis/scripts/includes/parked.lua"
--#include "../../../election/store/redis/scripts/includes/server_info.lua"
--#include "../../../election/store/redis/scripts/includes/terms.lua"

local refuses_replica, fields = ARGV[1] == '1', {unpack(ARGV, 2)}

-- Hides a win that replicas have not acknowledged yet. `values` is the reply to HMGET for `fields`, and is changed in place:
-- the holder becomes `parked_holder`, which means that nobody leads, and the history's entry with this token reads as missing.
local function hide_win(values, token, parked_holder)
  for at, value in ipairs(values) do
    if value and fields[at] == 'holder' then
      values[at] = parked_holder
    elseif value and is_term_entry(fields[at], value, token) then
      values[at] = false
    end
  end
end

-- The server's id and age. It is asked at most once.
local server

-- If the term key was written on another server, returns this one's uptime (s), and 1 if it may have been promoted
-- since its start or else 0. Otherwise returns false.
local function describe_changed_server(term_key)
  local recorded = redis.call('HMGET', term_key, 'server')[1]
  if not recorded then return false end

  if not server then
    local id, age = identify_server()
    local uptime = id and tonumber(info_field(read_info('server'), 'uptime_in_seconds'))
    server = {id = id, description = {uptime or 0, age == 0 and 1 or 0}}
  end
  if not server.id or server.id == recorded then return false end
  return server.description
end

-- Returns one group's part of the reply.
local function read_group(lease, term_key)
  local holder = redis.call('GET', lease)
  local values = redis.call('HMGET', term_key, unpack(fields))

  -- In strict mode, a win that still waits for replicas reads as a *parked* lease, which has no leader.
  -- A caller that refuses replicas is a writer. It knows whether it leads, so it gets the real values.
  local is_reader = not refuses_replica
  local unconfirmed = is_reader and unconfirmed_token(term_key, holder)
  if unconfirmed then
    holder = parked_by(holder)
    hide_win(values, unconfirmed, holder)
  end

  local found = {}
  for at = 1, #values do
    if values[at] then
      found[#found + 1] = fields[at]
      found[#found + 1] = values[at]
    end
  end
  local is_free = is_reader and not holder
  local parked_for = is_free and read_time_parked(term_key)
  return {holder, parked_for or redis.call('PTTL', lease), found, is_free and describe_changed_server(term_key)}
end

local groups = {}
for at = 1, #KEYS, 2 do
  local refused = refuses_replica and check_write(KEYS[at + 1])
  if refused then return refused end
  groups[#groups + 1] = read_group(KEYS[at], KEYS[at + 1])
end

local now = redis.pcall('TIME')
return {not now.err and digits(now[1] * 1000000 + now[2]), groups}
