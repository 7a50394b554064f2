-- The server's clock in Unix µs. Lua's numbers are exact for it.
local function server_micros()
  local time = redis.call('TIME')
  return time[1] * 1000000 + time[2]
end

-- The server's clock in Unix ms, rounded down.
local function server_millis() return math.floor(server_micros() / 1000) end

-- A whole number as text. tostring would give 1.79e+15.
local function digits(number) return string.format('%.0f', number) end
