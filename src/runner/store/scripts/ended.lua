-- What follows when a task ends. Every script that ends tasks includes this, and has `QueueKeys::ended_keys` last in KEYS.
-- Loading it must run no command: a purge in another slot includes it without those keys, and ends no task.

-- Call this for each task before removing it. It may fail, and writes nothing that a second call would repeat.
-- `outcome` is 'succeeded', 'dead' or 'cancelled'. `fields` are the entry's names and values, or just its workflow tag.
-- `detail` is the task's result or error, if it has one.
local function task_ended(task_id, outcome, fields, detail)
end

-- Call this once, after the last `task_ended`.
local function finish_ended()
end

