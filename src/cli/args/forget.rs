//! The help of `taskrunner forget`.

pub(super) const NOTES: &str = "\
Deletes the group's history, schedules and pauses, and with them its problems.
It also deletes the checkpoints of its leaders, so a later one starts over.
Its fencing tokens keep increasing if it returns. One job of a crontab is
GROUP/JOB. Scans the database, so the Redis user needs +scan.

Stop the group's instances and purge its tasks and dead letters first. A purge
keeps the tasks that dead instances hold; this command then deletes them, and
says how many. An instance can count as live for up to two ttls, or 15 s, after
its end, and for two minutes after its leader work has failed.

Stored schedules are never deleted. Remove them first, with
`taskrunner queue schedules remove --all`.

Exit status:
  0  the group was forgotten
  1  it has a live instance or a stored schedule, needs a purge, or does not
     exist; Redis error
  2  invalid option or URL";
