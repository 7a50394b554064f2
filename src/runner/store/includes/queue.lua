-- The table `queue` of a script that ends tasks: its first keys and five arguments, from `eval_ending`.

-- The position of the first key after the queue's. Raise it when you add one below.
local OWN = 20

local function new_queue(keys, arguments)
  return {
    stream = keys[1], limits = keys[2], lanes = keys[3], tasks = keys[4], held = keys[5], timers = keys[6], checks = keys[7],
    index = keys[8], cancelled = keys[9], records = keys[10], expiries = keys[11], outbox = keys[12], ended_locks = keys[13],
    workflow_delayed = keys[14], retries = keys[15], retries_index = keys[16],
    history = keys[17], finished = keys[18], finished_expiries = keys[19],
    seed = arguments[1], group = arguments[2], deletes = arguments[3] == '1', results = arguments[4], retention = arguments[5],
  }
end
