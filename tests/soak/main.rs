//! Tests that measure time or take minutes. `tests/soak.sh` runs them, one at a time.

mod chaos;
mod cron;
mod dispatch;
mod every;
mod failover;
mod fenced_sql;
mod fenced_writes;
mod growth;
mod limits;
mod lockouts;
mod logins;
mod monitoring;
mod old_locks;
mod outages;
mod problems;
mod relay;
mod run_command;
mod schedules;
mod shards;
mod tasks;
mod timing;
mod upgrade;
