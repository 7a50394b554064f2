-- Runs `take`, which gives entries to a consumer and lists them in `taken`, and returns its result. If it fails after the first
-- entry, this returns nothing: an error would hide entries that the consumer holds. The next call meets that error again.
local function keep_taken(taken, take)
  local has_returned, result = pcall(take)
  if has_returned then return result end
  -- An error that is caught and raised again loses its code, so the server has to raise it itself.
  if not taken[1] then return take() end
end

-- Fails now if a consumer could not read the entries that it is about to get.
local function check_reading(stream) redis.call('XRANGE', stream, '+', '-') end
