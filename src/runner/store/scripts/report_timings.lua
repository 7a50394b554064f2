-- Adds a report to the timings, unless it was added before.
-- KEYS: timings, the number of the reporter's last report.
-- ARGV: the number of this report, for how many ms to remember it, a JSON list of [field, amount].
-- Returns {index of the pair, error} for each pair that was refused. If all were, nothing is changed.

-- Changes nothing. After a script's first write, a server that is out of memory lets it finish.
redis.call('HDEL', KEYS[1], '')
local last = redis.call('GET', KEYS[2]) or '0'
if tonumber(last) >= tonumber(ARGV[1]) then return {} end
-- The number is stored first: if that is refused, nothing has been added.
redis.call('SET', KEYS[2], ARGV[1], 'PX', ARGV[2])
local amounts, refused, error = cjson.decode(ARGV[3]), {}, nil
for i, pair in ipairs(amounts) do
  local added = redis.pcall('HINCRBY', KEYS[1], pair[1], pair[2])
  if type(added) == 'table' then
    error = added
    refused[#refused + 1] = {i - 1, added.err}
  end
end
if #refused < #amounts then return refused end
redis.call('SET', KEYS[2], last, 'PX', ARGV[2])
return error
