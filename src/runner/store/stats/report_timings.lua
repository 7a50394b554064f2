-- Adds a report to the timings, unless it was added before.
-- KEYS: timings, the number of the reporter's last report.
-- ARGV: the number of this report, for how many ms to remember it, a JSON list of [field, amount].
-- Returns {index of the pair, error} for each pair that was refused. If all were, nothing is changed.
--#include "../includes/access.lua"

local timings, last_report = KEYS[1], KEYS[2]
local number, lasts, json = unpack(ARGV, 1, 3)

check_access(timings, 'HDEL')
local last = redis.call('GET', last_report) or '0'
if tonumber(last) >= tonumber(number) then return {} end
-- The number is stored first: if that is refused, nothing has been added.
redis.call('SET', last_report, number, 'PX', lasts)
local amounts, refused, error = cjson.decode(json), {}, nil
for i, pair in ipairs(amounts) do
  local added = redis.pcall('HINCRBY', timings, pair[1], pair[2])
  if type(added) == 'table' then
    error = added
    refused[#refused + 1] = {i - 1, added.err}
  end
end
if #refused < #amounts then return refused end
redis.call('SET', last_report, last, 'PX', lasts)
return error
