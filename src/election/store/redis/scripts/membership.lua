-- Updates an instance's entry in a sharded group's membership record, and reads the live entries.
-- KEYS: the record; to write, also the roster, which outlasts the members.
-- ARGV: the digests that the caller knows, separated by spaces. To write, also the group's name, the channel, the id,
-- the lifetime (ms; 0 to leave), two digests, and their two texts ('' if they should be stored already).
--#include "../../../../lua/time.lua"

local key, roster = KEYS[1], KEYS[2]
local known, name, channel, id, lifetime, own_names, own_state, names_text, state_text = unpack(ARGV)

-- A harmless write: a replica answers READONLY, and a full server lets the script finish.
local refused = id and redis.pcall('HDEL', key, '')
if type(refused) == 'table' then return refused end

local function field(which) return redis.call('HMGET', key, which)[1] end
local now = server_millis()

-- The roster keeps its shard names for as long as a member has them.
local function update_roster(members)
  redis.call('HSET', roster, 'name', name, 'seen', digits(now * 1000), 'stopped', lifetime == '0' and 1 or 0)
  local stored = redis.call('HMGET', roster, 'digest')[1]
  for _, it in ipairs(members) do
    if it[2] == stored then return end
  end
  if lifetime ~= '0' then redis.call('HSET', roster, 'digest', own_names, 'shards', field(own_names)) end
end

local members, unused, own, changed = {}, {}, nil, false
for expires, life, names, state, member in string.gmatch(field('members') or '', '(%d+) (%d+) (%w+) (%w+) ([^\n]+)') do
  unused[names], unused[state] = true, true
  if member == id then
    own = names .. state
  elseif tonumber(expires) > now then
    -- A clock that was set back must not keep a dead member alive.
    table.insert(members, {member, names, state, expires = math.min(tonumber(expires), now + life), life = life})
  else
    changed = true
  end
end

if id then
  if lifetime == '0' then
    changed = changed or own ~= nil
  else
    if names_text == '' and not unused[own_names] or state_text == '' and not unused[own_state] then return {} end
    if names_text ~= '' then redis.call('HSET', key, own_names, names_text) end
    if state_text ~= '' then redis.call('HSET', key, own_state, state_text) end
    table.insert(members, {id, own_names, own_state, expires = now + lifetime, life = lifetime})
    changed = changed or own ~= own_names .. own_state
  end
  local lines, last = {}, now
  for at, it in ipairs(members) do
    lines[at] = string.format('%.0f %s %s %s ', it.expires, it.life, it[2], it[3]) .. it[1]
    unused[it[2]], unused[it[3]], last = nil, nil, math.max(last, it.expires)
  end
  redis.call('HSET', key, 'name', name, 'members', table.concat(lines, '\n'))
  for digest in pairs(unused) do redis.call('HDEL', key, digest) end
  redis.call('PEXPIRE', key, last - now)
  -- A damaged roster must not stop the group.
  pcall(update_roster, members)
  -- Without this permission, the others see the change with their next heartbeat.
  if changed then redis.pcall('PUBLISH', channel, '0') end
end

local omitted, texts = {}, {}
for digest in string.gmatch(known, '%w+') do omitted[digest] = true end
for _, it in ipairs(members) do
  for at = 2, 3 do
    if not omitted[it[at]] then table.insert(texts, {it[at], field(it[at]) or ''}) end
    omitted[it[at]] = true
  end
end
return {members, texts}
