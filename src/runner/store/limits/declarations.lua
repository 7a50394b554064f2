-- Which numbers a limit has, when producers and workers declare different ones.
--
-- The strictest declaration of a live worker wins. Until a worker has made one, the latest dispatch does. A looser declaration has to
-- be repeated before it applies. An expiry of the stricter one would not do, since that would pass in every outage.
--
-- A *declaration* is a table with a limit's `name`, its `numbers`, the task's coalescing `rule` if it has one, and the `source`:
-- 'worker', 'producer', or 'permit' if it only repeats what has once admitted a task.
--
-- The *numbers* are a text with the limit's count, period and burst. A *rule* has the times by which a key is debounced.
--#include "lane_list.lua"
--#include "lane_name.lua"

local function open_declarations(records)
  -- A looser limit applies only after this many seconds without a stricter declaration.
  local LOOSEN_AFTER = 3
  -- Each worker declares once a second. Declarations that are closer than this count as the same second.
  local SAME_SECOND_MS = 900

  local declarations = {}
  local now_ms = math.floor(records.now / 1000)

  -- Whether the declaration changes the limit's rule. Of a task's limits, only the keyed concurrency limit stores the rule.
  local function has_new_rule(limit, declaration)
    return declaration.rule ~= limit.coalescing and position_of_lane(declaration.name) == KEYED_CONCURRENCY
  end

  -- Whether one coalescing rule holds tasks back for less time than another.
  local function is_shorter(rule, other)
    local quiet, longest = read_rule(rule)
    local other_quiet, other_longest = read_rule(other)
    if quiet ~= other_quiet then return quiet < other_quiet end
    return longest < other_longest
  end

  -- Whether the declaration would let tasks start sooner than the limit does. An `interval` is the time between two starts.
  local function is_looser(limit, declaration)
    if declaration.numbers ~= limit.numbers then
      local interval, burst = read_numbers(declaration.numbers)
      if interval < limit.interval then return true end
      if interval == limit.interval and burst > limit.burst then return true end
    end
    return has_new_rule(limit, declaration) and is_shorter(declaration.rule, limit.coalescing)
  end

  -- Makes timers.lua visit each lane (key) of the limit at which tasks wait. The limit's `name` sorts before all its lanes.
  local function revisit_lanes(limit, name)
    if limit.waiting > 0 then limit.revisit_from = name end
  end

  local function apply_rule(limit, declaration)
    if not has_new_rule(limit, declaration) then return end
    revisit_lanes(limit, declaration.name)
    limit.coalescing = declaration.rule
  end

  -- Puts the declared numbers in force, and restarts the count of looser declarations.
  local function apply_numbers(limit, declaration)
    -- The lanes' timers are wrong if the numbers have changed or the clock was set back.
    local has_changed = declaration.numbers ~= limit.numbers
    local was_clock_set_back = now_ms < limit.declared
    if has_changed or was_clock_set_back then revisit_lanes(limit, declaration.name) end

    limit.numbers = declaration.numbers
    limit.interval, limit.burst = read_numbers(declaration.numbers)
    limit.disputed = 0
    limit.declared = now_ms
    limit.source = declaration.source == 'worker' and 'worker' or 'producer'
  end

  -- Counts a looser declaration, at most one in a second. `declared` is when a declaration was last applied or counted.
  -- `abs` allows for a clock that was set back.
  local function count_dispute(limit)
    if math.abs(now_ms - limit.declared) < SAME_SECOND_MS then return end
    limit.declared = now_ms
    limit.disputed = limit.disputed + 1
  end

  -- Applies a declaration to its limit, unless the one in force takes precedence.
  function declarations.declare(declaration)
    local limit = records.limit(declaration.name)
    local is_in_force = limit.source ~= nil
    local was_set_by_worker = limit.source == 'worker'

    if declaration.source == 'permit' and is_in_force then return end

    -- A producer may set numbers and a rule, each unless a worker has.
    if declaration.source == 'producer' and is_in_force then
      if not was_set_by_worker and declaration.numbers ~= limit.numbers then apply_numbers(limit, declaration) end
      local has_workers_rule = was_set_by_worker and limit.coalescing
      if declaration.rule and not has_workers_rule then apply_rule(limit, declaration) end
      return
    end

    -- A looser declaration has to be repeated before it overrides another worker's, or removes the limit.
    local must_be_repeated = was_set_by_worker or declaration.numbers == NO_LIMIT
    if must_be_repeated and is_looser(limit, declaration) then
      count_dispute(limit)
      if limit.disputed < LOOSEN_AFTER then return end
    end
    apply_rule(limit, declaration)
    apply_numbers(limit, declaration)
  end

  -- Declares the limits of a lane list, and returns the names of its lanes.
  function declarations.declare_all(list, source)
    local rule = coalescing_rule(list)
    local names = {}
    for numbers, name in lanes_in(list) do
      declarations.declare({name = limit_of_lane(name), numbers = numbers, rule = rule, source = source})
      names[#names + 1] = name
    end
    return names
  end

  return declarations
end
