-- Records that an instance is alive, or removes its record.
-- KEYS: instances.
-- ARGV: id, host and stream with a tab between them, workers, after how many ms a record is outdated,
-- whether to remove the record (1 or 0).
--#include "instances.lua"

local instances = KEYS[1]
local id, where, workers, lasts, removes = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), ARGV[5] == '1'

if removes then return redis.call('HDEL', instances, id) end
record_instance(instances, id, where, workers, lasts)
