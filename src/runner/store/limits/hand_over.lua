-- A shortcut for the most common end of a limited task: it has one concurrency limit, and passes its permit straight to
-- the next task of its lane. The result is that of rules.lua, but records are read in bulk and never become tables.
-- Returns the ids that it has not handled.
local function hand_over(limits, stream, ids)
  local keys, decode, encode, call = limits.keys, cmsgpack.unpack, cmsgpack.pack, redis.call
  local function read(key, names) return names[1] and call('HMGET', key, unpack(names)) or names end

  -- Records that this script has loaded may have changed, and so has a lane after its first task.
  local others, names, ended_in = {}, {}, {}
  for i, stored in ipairs(read(keys.tasks, ids)) do
    local id, _, _, lanes, passed = ids[i], decode(stored or '')
    local name = passed == 1 and not lanes[2] and limits.tasks[id] == nil and lanes[1]
    if name and not ended_in[name] and not limits.lanes[name] then
      names[#names + 1], ended_in[name] = name, id
    elseif stored or limits.tasks[id] then
      others[#others + 1] = id
    end
  end
  if not names[1] then return others end

  local members, next_ids = {}, {}
  for i, name in ipairs(names) do
    members[i] = call('ZRANGE', keys.held, '(' .. name, '+', 'BYLEX', 'LIMIT', '0', '1')[1] or ''
    next_ids[i] = string.sub(members[i], #name + TURN_LENGTH + 1)
  end

  local tasks, lanes, checks, left, ended, count, bytes_left = {}, {}, {}, {}, {}, 0, 1048576
  local ms, number, limit, limit_name
  for i, stored in ipairs(read(keys.lanes, names)) do
    local name, id = names[i], next_ids[i]
    if not limit or string.find(name, limit_name, 1, true) ~= 1 then
      limit_name = limit_of_lane(name)
      limit = limits.limit(limit_name)
    end
    local admitted, waiting, _, at, timer = decode(stored or '')
    local is_full = limit.interval == 0 and admitted == limit.burst and waiting > 0 and bytes_left > 0
    -- One by one, since held-back tasks can be large.
    local _, first_entry, own, _, _, fields, last = decode(is_full and call('HGET', keys.tasks, id) or '')
    if fields and not last and own[1] == name and not own[2] then
      if not ms then
        limits.check_access()
        ms, number = string.match(limits.new_id(), '(%d+%-)(%d+)')
        number = tonumber(number)
      end
      count, bytes_left = count + 1, bytes_left - #fields[2]
      local entry, pair = string.format('%s%d', ms, number + count), 2 * count
      local permit, retry = entry .. '\n' .. limit.numbers .. ' ' .. name .. '\n', id .. ' 0 '
      if fields[3] then
        push_pair(fields, 'permit', permit)
        push_pair(fields, 'retry', retry)
        call('XADD', stream, entry, unpack(fields))
      else
        call('XADD', stream, entry, fields[1], fields[2], 'permit', permit, 'retry', retry)
      end
      tasks[pair - 1], tasks[pair] = id, encode(entry, first_entry, own, 1)
      lanes[pair - 1], lanes[pair] = name, encode(admitted, waiting - 1, 0, at, timer, id)
      checks[pair - 1], checks[pair] = limits.first_check, id
      left[count], ended[count] = members[i], ended_in[name]
      limit.waiting, limit.users = limit.waiting - 1, limit.users - 1
    else
      others[#others + 1] = ended_in[name]
    end
  end
  call_in_parts('HSET', keys.tasks, tasks)
  call_in_parts('HDEL', keys.tasks, ended)
  call_in_parts('HSET', keys.lanes, lanes)
  call_in_parts('ZREM', keys.held, left)
  call_in_parts('ZREM', keys.checks, ended)
  call_in_parts('ZADD', keys.checks, checks)
  limits.has_changed = count > 0
  return others
end

