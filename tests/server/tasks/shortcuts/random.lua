-- Random sequences of operations.
-- ARGV: the seed.
local cases = require('cases')
local queue = require('queue')
local server = require('server')

local SEQUENCES, STEPS = 20, 120
-- Each shortcut must be taken in this many calls. One for each sequence is well below what a seed usually reaches.
local LEAST_TAKEN = SEQUENCES

-- The versions of each task's limits, in the order of their deploys. A sequence has one task of each list.
local LIMITED = {
  {{per_key = 1}, {per_key = 2}, {per_key = 1}, {per_key = 1, total = 2}, {per_key = 1}},
  {{key_rate = 3}, {per_key = 2}, {per_key = 2, key_rate = 3}, {per_key = 2}},
  {{total = 2}, {total = 1}, {per_key = 1, total = 2}, {total = 2}},
}
-- No deploy shortens a quiet time or ends coalescing; see differences.lua.
local COALESCING = {
  {{per_key = 2}, {coalesce = '0,0'}, {coalesce = '0,0', total = 1}, {coalesce = '0,0'}},
  {{per_key = 1}, {coalesce = '0,0'}, {coalesce = '50,400'}, {coalesce = '300,1000'}},
}
local NAMES = {'export', 'sync'}

-- The generator of Park and Miller, which gives the same numbers on every server.
local state = tonumber(redis.sha1hex(ARGV[1]):sub(1, 7), 16) + 1

-- A number from 1 to `most`.
local function draw(most)
  state = state * 48271 % 2147483647
  return state % most + 1
end

local function pick(list) return list[draw(#list)] end
local function one_in(count) return draw(count) == 1 end

-- The state of the present sequence; see `begin_sequence`.
local world

-- Deploys this version of a task, if it has that many.
local function deploy(name, version)
  local limits = world.versions[name][version]
  if limits then world.deployed[name] = setmetatable({name = name, version = version}, {__index = limits}) end
end

local function draw_kind() return world.deployed[pick(NAMES)] end
local function draw_key() return pick({'a', 'a', 'b'}) end

local function take_running()
  if not world.running[1] then return nil end
  return table.remove(world.running, draw(#world.running))
end

local operations = {}

-- Adds an operation, which is drawn in proportion to its weight.
local function operation(name, weight, perform)
  for _ = 1, weight do table.insert(operations, {name = name, perform = perform}) end
end

operation('dispatch', 20, function()
  local kind = draw_kind()
  local keys = ''
  for _ = 1, pick({1, 1, 1, 2, 4}) do keys = keys .. draw_key() end

  local options = {has_headers = one_in(4)}
  if one_in(10) then options.kilobytes = 2 end
  if one_in(20) then options.tag = '3600000' end
  if kind.coalesce then options.is_idempotent = one_in(20) else options.is_unique = one_in(5) end
  world.last_id = queue.dispatch(kind, keys, options)[1]
end)

operation('dispatch without a permit', 1, function() queue.append(draw_kind(), draw_key()) end)

operation('open or seal a batch', 2, function()
  if world.batch then
    queue.seal_batch(world.batch.id, world.batch.members)
    world.batch = nil
    return
  end

  local id = 'batch' .. queue.task_count
  local members = queue.dispatch(draw_kind(), draw_key() .. draw_key(), {tag = queue.open_batch(id)})
  world.batch = {id = id, members = members}
end)

operation('fetch', 12, function()
  for _, task in ipairs(queue.fetch(draw(4))) do
    local kind = world.deployed[task.name]
    local admission = kind and queue.start(task, kind) or 'run'
    if admission == 'replaced' or admission == 'cancelled' then task.outcome = admission end
    if admission ~= 'gone' then table.insert(world.running, task) end
  end
end)

operation('finish', 14, function()
  local tasks = {}
  for i = 1, math.min(draw(4), #world.running) do
    local task = take_running()
    if one_in(6) then task.outcome = task.outcome or pick({'dead', 'cancelled', 'expired'}) end
    if one_in(10) and task.tag == '' then queue.add_follow_up(task, draw_kind(), draw_key()) end
    tasks[i] = task
  end
  if tasks[1] then queue.finish(tasks) end
end)

operation('retry', 2, function()
  local task = take_running()
  if task then queue.retry(task, pick({0, 100, 1000}), one_in(3)) end
end)

operation('cancel', 1, function()
  if world.last_id then queue.cancel(world.last_id) end
end)

operation('wait', 4, function() queue.wait(pick({20, 200, 1100})) end)

operation('upkeep', 4, function()
  queue.run_timers(draw_kind())
  queue.move_due_retries()
  queue.check_permits()
end)

operation('deploy', 2, function()
  local kind = draw_kind()
  deploy(kind.name, kind.version + 1)
end)

operation('index', 1, queue.index_entries)
operation('other groups read', 1, function() queue.set_other_groups('$') end)

local function begin_sequence()
  world = {versions = {export = pick(LIMITED), sync = pick(COALESCING)}, deployed = {}, running = {}}
  for _, name in ipairs(NAMES) do deploy(name, draw(3)) end

  queue.keeps_entries = one_in(8)
  if one_in(10) then queue.retention = '3600000 ' end
  if one_in(5) then queue.results = cjson.encode({[draw_kind().name] = 3600000}) end
  if one_in(8) then queue.skip_ids('5000000000000-0') end
end

-- In how many calls each script has taken its shortcut.
local taken = {['settle/end_runs.lua'] = 0, ['coalesce/dispatch.lua'] = 0}

local function run_sequence()
  begin_sequence()
  local log = {}
  for step = 1, STEPS do
    local drawn = pick(operations)
    log[step] = drawn.name
    server.last_run = nil
    local why = server.error_of(drawn.perform)
    if why then error(why .. '\nafter: ' .. table.concat(log, ', '), 0) end

    local run = server.last_run
    if run and run.shortcut_lanes > 0 then taken[run.script] = taken[run.script] + 1 end
  end
end

for sequence = 1, SEQUENCES do cases.run('seed ' .. ARGV[1] .. ', sequence ' .. sequence, run_sequence) end
for script, count in pairs(taken) do
  if count < LEAST_TAKEN then table.insert(cases.faults, script .. ' has taken its shortcut only ' .. count .. ' times') end
end
return cases.faults
