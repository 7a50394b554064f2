-- Runs cases, each on an empty queue, and collects their faults. Every call in a case is also compared with the rules.
local queue = require('queue')
local server = require('server')

local cases = {faults = {}}

function cases.run(name, case)
  queue.reset()
  local why = server.error_of(case)
  if why then table.insert(cases.faults, name .. ': ' .. why) end
end

-- Asserts that the shortcut has handled this many lanes in the last call.
function cases.assert_taken(expected)
  local found = server.last_run.shortcut_lanes
  if found ~= expected then error('the shortcut has handled ' .. found .. ' lanes instead of ' .. expected, 0) end
end

-- A case in whose last call the shortcut handles this many lanes.
function cases.taken(name, lanes, case)
  cases.run(name, function()
    case()
    cases.assert_taken(lanes)
  end)
end

-- A case whose last call needs the rules.
function cases.declined(name, case) cases.taken(name, 0, case) end

return cases
