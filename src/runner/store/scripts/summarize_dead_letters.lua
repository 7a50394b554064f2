-- Reads the next dead letters for a summary.
-- KEYS: dead letters.
-- ARGV: the ids to begin and to end with, the length at which a value is cut.
-- Returns the stream's length, whether the range may have more letters (1 or 0), and the letters.
local found, longest = {}, tonumber(ARGV[3])
local _, has_more = walk_stream('XRANGE', KEYS[1], ARGV[1], ARGV[2], 250, function(id, fields)
  for i = 1, #fields do
    if #fields[i] > longest then fields[i] = string.sub(fields[i], 1, longest) end
  end
  found[#found + 1] = {id, fields}
end)
return {redis.call('XLEN', KEYS[1]), has_more and 1 or 0, found}
