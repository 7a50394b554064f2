-- The order in which coalescing tasks were dispatched, and which of two survives. ../coalesce.rs has the design.
--#include "../includes/append.lua"
--#include "../includes/ids.lua"

-- An entry id after those that scripts gave out up to this time in Unix µs, and before all later ones.
local function id_after(micros) return id_at(micros, 8) .. '999999' end

-- A task's place in the order, as an entry id. delayed/add.lua puts the time into the id of a delayed one.
local function order_of(task)
  local id, first_entry = task.id, task.first_entry
  if id == first_entry then return id end
  local order = task.order or string.match(id, '^%d+%-%d+$')
  if not order then
    local high, middle, low = string.match(id, '^%x+%-%x+%-8%x+%-c(%x+)%-(%x%x%x%x)(%x+)%x%x$')
    order = high and id_after(tonumber(high .. middle, 16) * 2 ^ 24 + tonumber(low, 16))
  end
  return order and is_before(order, first_entry) and order or first_entry
end

-- The place of a requeued task whose id has no dispatch time: its due time if the id has that, or else the first place.
local function fallback_order(id)
  local high, low, micros, variant = string.match(id, '^(%x+)%-(%x+)%-8(%x+)%-(%x)')
  if variant == 'c' or string.find(id, '^%d+%-%d+$') then return nil end
  return high and id_after((tonumber(high, 16) * 65536 + tonumber(low, 16)) * 1000 + tonumber(micros, 16)) or '0-0'
end

local function is_dispatched_before(task, other)
  local order, other_order = order_of(task), order_of(other)
  if order == other_order then return is_before(task.first_entry, other.first_entry) end
  return is_before(order, other_order)
end

-- Whether `other` may be dropped in favour of `task`. A member of an open batch may yet be cancelled with it.
local function supersedes(task, other)
  return (not task.open_batch or task.open_batch == other.open_batch) and is_dispatched_before(other, task)
end
