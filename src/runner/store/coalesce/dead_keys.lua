-- What a group remembers about the coalescing keys that have dead letters. It is one sorted set in lexical order:
--   letter <id> <order> <lane>       for each letter
--   key <lane><newline><id>          the same, by key
--   newest <lane><newline><order>    the newest task of such a key that has succeeded
--#include "../includes/emptied.lua"
--#include "../includes/ids.lua"

-- What follows the prefix in the first member that has it.
local function find_by_prefix(dead_keys, prefix)
  local member = call_or({}, 'ZRANGE', dead_keys, '[' .. prefix, '(' .. prefix .. '~', 'BYLEX', 'LIMIT', 0, 1)[1]
  return member and string.sub(member, #prefix + 1)
end

local function has_letter(dead_keys, lane) return find_by_prefix(dead_keys, 'key ' .. lane .. '\n') end
local function newest_prefix(lane) return 'newest ' .. lane .. '\n' end

-- The order and the lane of a letter, if it is remembered.
local function find_letter(dead_keys, letter)
  return string.match(find_by_prefix(dead_keys, 'letter ' .. letter .. ' ') or '', '^(%S+) (.*)$')
end

local function members_of_letter(letter, order, lane)
  return 'letter ' .. letter .. ' ' .. order .. ' ' .. lane, 'key ' .. lane .. '\n' .. letter
end

local function remember_letter(dead_keys, letter, order, lane)
  local by_id, by_key = members_of_letter(letter, order, lane)
  redis.call('ZADD', dead_keys, 0, by_id, 0, by_key)
end

-- It is safe to repeat.
local function remember_success(dead_keys, lane, order)
  if not has_letter(dead_keys, lane) then return end
  local newest = find_by_prefix(dead_keys, newest_prefix(lane))
  if newest and not is_before(newest, order) then return end
  redis.call('ZADD', dead_keys, 0, newest_prefix(lane) .. order)
  if newest then redis.call('ZREM', dead_keys, newest_prefix(lane) .. newest) end
end

local function is_superseded_letter(dead_keys, letter)
  local order, lane = find_letter(dead_keys, letter)
  local newest = lane and find_by_prefix(dead_keys, newest_prefix(lane))
  return newest and is_before(order, newest)
end

-- A key is forgotten with its last letter.
local function forget_letter(dead_keys, letter)
  local order, lane = find_letter(dead_keys, letter)
  if not lane then return end
  redis.call('ZREM', dead_keys, members_of_letter(letter, order, lane))
  local newest = not has_letter(dead_keys, lane) and find_by_prefix(dead_keys, newest_prefix(lane))
  if newest then redis.call('ZREM', dead_keys, newest_prefix(lane) .. newest) end
end

-- The step of `end.lua` for coalescing tasks that have succeeded or were given up. Before the commit, a script puts
-- the id of each dead letter into `letters`, under the id of its task's entry.
local function open_dead_keys(dead_keys)
  local self, successes, is_used, given_up = {letters = {}}, {}, nil, {}

  function self.add(task, lane, order)
    if is_used == nil then is_used = redis.pcall('ZRANGE', dead_keys, 0, 0)[1] ~= nil end
    if task.outcome == 'dead' then given_up[task.entry or task.id] = {order, lane} elseif is_used then successes[lane] = order end
  end

  function self.commit()
    -- A key of another type holds up no task. The leader's sweep reports it.
    for entry, key in pairs(given_up) do
      if self.letters[entry] then pcall(remember_letter, dead_keys, self.letters[entry], unpack(key)) end
    end
    for lane, order in pairs(successes) do remember_success(dead_keys, lane, order) end
  end
  return self
end
