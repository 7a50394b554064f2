-- Returns the inspector's row for a held-back task. For an admitted one, it returns false and its entry's id.
local function limited_row(limits, lanes, tasks, id)
  local stored = redis.call('HGET', tasks, id)
  if not stored then return false end
  local entry, first_entry, names, passed, _, fields, last = cmsgpack.unpack(stored)
  if not fields then return false, entry end
  for _, value in ipairs(last or {'retry', id .. ' 0 '}) do fields[#fields + 1] = value end
  local lane = names[passed + 1]
  local limit = redis.call('HGET', limits, string.match(lane, '^.-\t.'))
  local latest = select(6, cmsgpack.unpack(redis.call('HGET', lanes, lane) or ''))
  return {'limited', {first_entry, fields}, lane, {limit, latest or false}}
end
