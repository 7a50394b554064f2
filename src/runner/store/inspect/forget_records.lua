-- Lets a queue's records and cancellations expire, since no instance is left to delete them.
-- KEYS: records, expiries, cancelled.
--#include "../includes/cancellations.lua"
--#include "../workflow/records.lua"

local hash, expiries, cancelled = KEYS[1], KEYS[2], KEYS[3]

local records = open_records(hash, expiries)
records.delete(UNFINISHED)
records.commit()
redis.call('PEXPIRE', cancelled, CANCELLATION_LASTS)
