-- For how many ms the id of a cancelled task or batch is kept, unless it ends sooner.
local CANCELLATION_LASTS = 30 * 86400000
