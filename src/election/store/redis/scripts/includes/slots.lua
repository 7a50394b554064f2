-- The slots in which a group records its standbys. store/standbys.rs has the format.

-- The field of the slot at this position, which counts from 1.
local function slot_field(at) return string.format('standby:%d', at - 1) end

-- Returns the slots' entries, whether any instance has had a rank other than the default, and any request of a leader that
-- is locked out. The fields are spelled out, because building them would be a large part of a follower's attempt.
local function read_slots(term_key)
  local entries = redis.call('HMGET', term_key,
    'standby:0', 'standby:1', 'standby:2', 'standby:3', 'standby:4', 'standby:5', 'standby:6', 'standby:7',
    'standby:8', 'standby:9', 'standby:10', 'standby:11', 'standby:12', 'standby:13', 'standby:14', 'standby:15',
    'standby:16', 'standby:17', 'standby:18', 'standby:19', 'standby:20', 'standby:21', 'standby:22', 'standby:23',
    'standby:24', 'standby:25', 'standby:26', 'standby:27', 'standby:28', 'standby:29', 'standby:30', 'standby:31',
    'ranked', 'locked_out')
  local request = table.remove(entries)
  return entries, table.remove(entries), request
end

-- Replaces each entry that is expired or damaged with false, and returns the slots of those. After an outage, an
-- expired entry is no sign that its standby has gone.
local function drop_expired(entries, now, after_outage)
  local expired, match = {}, string.match
  for at = 1, STANDBY_SLOTS do
    if entries[at] then
      local seen, lifetime = match(entries[at], '^(%d+) (%d+) [^\n]')
      local age = seen and now - seen
      if not age or not after_outage and lifetime - (age < 0 and -age or age) <= 0 then
        entries[at], expired[#expired + 1] = false, slot_field(at)
      end
    end
  end
  return expired
end
