-- For how many ms things are kept after their last change.

-- An unfinished batch, before and after it is sealed. Its expiry therefore tells when it last changed.
local OPEN_BATCH_LASTS = 86400000
local SEALED_BATCH_LASTS = 30 * 86400000
-- A task's progress, checkpoint and crashes.
local RUN_RECORD_LASTS = 30 * 86400000
-- The id of a cancelled task or batch, unless it ends sooner.
local CANCELLATION_LASTS = 30 * 86400000
