-- A member of the index of a stream or of the dead letters: `<task id> <entry id>`. All have the score 0, so they are in lexical
-- order. One member, the *mark*, has an empty task id: the index is complete up to its entry. inspect/index.rs has the rules.

local function index_member(task_id, entry_id) return task_id .. ' ' .. entry_id end

local function index_mark(entry_id) return ' ' .. entry_id end

-- The entry's id in a task's member. Nil for the mark, and for an invalid member.
local function entry_in_index_member(member) return string.match(member, '. (%d+%-%d+)$') end

-- The entry's id in the mark. Nil for any other member.
local function entry_in_index_mark(member) return string.match(member, '^ (%d+%-%d+)$') end

-- The entry's id in a member of either kind. Nil for an invalid member.
local function indexed_entry(member) return string.match(member, ' (%d+%-%d+)$') end

-- The two BYLEX bounds around a task's members. In ASCII, `!` follows the space.
local function index_range_of_task(task_id) return '[' .. task_id .. ' ', '(' .. task_id .. '!' end

-- The two BYLEX bounds around the mark. In ASCII, `:` follows the digits.
local function index_range_of_mark() return '[ 0', '( :' end
