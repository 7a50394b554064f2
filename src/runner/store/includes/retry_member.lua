-- A member of the sorted set `retries`, in which failing tasks wait. It is three MessagePack values in a row: the task's id,
-- the list of its entry's fields and values, and its error. The id comes first, so a task can be found without decoding.

local function pack_retry_member(id, fields, why) return cmsgpack.pack(id, fields, why) end

-- Returns the task's id, fields and error. It checks nothing, and fails if the member is not MessagePack.
local function unpack_retry_member(member) return cmsgpack.unpack(member) end

-- Returns the task's id, fields and error, and never fails. A member with another layout is returned as the field `payload` of a
-- task whose id and error are empty.
local function parse_retry_member(member)
  local is_decoded, id, fields, why = pcall(cmsgpack.unpack, member)
  local is_ours = is_decoded and type(id) == 'string' and type(fields) == 'table'
  if not is_ours then return '', {'payload', member}, '' end
  return id, fields, why or ''
end

-- The task's id, without decoding the rest. Nil if the member is not MessagePack.
local function id_in_retry_member(member)
  local is_decoded, _, id = pcall(cmsgpack.unpack_one, member)
  if not is_decoded then return nil end
  return id
end

-- The bytes with which this task's member starts, and that of no other task.
local function retry_member_prefix(id) return cmsgpack.pack(id) end
