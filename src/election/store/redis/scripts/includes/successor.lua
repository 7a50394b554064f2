-- The field `successor` names the standby that should lead next, as `TOKEN ID`. It applies only when the term with that
-- token ends. An empty id names nobody.

-- Returns the value that names this instance as the successor of the term with this token.
local function pack_successor(token, id) return token .. ' ' .. id end

-- Returns the token and the id, or nil if the field is missing or names nobody.
local function parse_successor(text) return (text or ''):match('^(%d+) (.+)') end
