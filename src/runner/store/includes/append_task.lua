-- Appends a task to a stream.
-- `fields` is a list of names and values, all of which are kept. If `retry` is given, it replaces the field of that name
-- and comes last, where other scripts expect it.
-- Returns the entry's id, or the server's error as a table.
local function append_task(stream, fields, retry)
  if retry then
    local kept = {}
    for i = 1, #fields, 2 do
      if fields[i] ~= 'retry' then kept[#kept + 1], kept[#kept + 2] = fields[i], fields[i + 1] end
    end
    kept[#kept + 1], kept[#kept + 2] = 'retry', retry
    fields = kept
  end
  return redis.pcall('XADD', stream, '*', unpack(fields))
end
