-- What the records of a group's instances say about an outage. A record is valid for `lasts` ms.

-- In Unix ms, or nil if this is no record.
local function reported_at(record) return tonumber(string.match(record or '', '^(%d+) %d+ ')) end

-- Every instance reports more often than this. The rest of `lasts` is enough to reconnect.
local function longest_silence(lasts) return lasts - 4000 end

-- Whether nobody has reported lately, not even the instance `id`, which is known and alive. `records` has ids and records in turn.
local function is_after_outage(records, id, now, lasts)
  local is_known = false
  for i = 1, #records, 2 do
    if now - (reported_at(records[i + 1]) or 0) <= longest_silence(lasts) then return false end
    is_known = is_known or records[i] == id
  end
  return is_known
end
