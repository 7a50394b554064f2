-- A queue's average run time, and its latest rounds. history.rs describes their fields.
--
-- A *round* begins with a report of ended runs. It includes later reports whose runs were in progress by then, or that
-- follow within seconds. So runs that go side by side count once, however many workers and instances there are.

-- How many rounds must agree to overrule the average. One burst of unusual runs can be split over two.
local ROUNDS = 3

-- Parses the fields `average` and `rounds`, which may be missing. The average is nil if there have been no runs.
local function parse_averages(fields)
  local micros, weight = string.match(fields[1] or '', '^(%d+) (%d+)$')
  if not micros then return nil, {} end

  local rounds = {}
  for at, runs, total in string.gmatch(fields[2] or '', ',(%d+) ([1-9]%d*) (%d+)') do
    table.insert(rounds, {at = tonumber(at), runs = tonumber(runs), micros = tonumber(total)})
  end
  return {micros = tonumber(micros), weight = tonumber(weight)}, rounds
end
