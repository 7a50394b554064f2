//! The Lua scripts of the task queue, and the commands that run them. They are sent with EVAL, like those of the lease,
//! unless they are [large and frequent](super::digests).

use redis::{Cmd, ToRedisArgs, cmd};

use super::ended::ENDED;
use crate::runner::model::Entry;

/// The most values that a script passes to one command. Lua's stack has room for 8000.
const MAX_UNPACKED: usize = 4000;

/// A script, in parts that are joined when it is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Script(pub(crate) &'static [&'static str]);

macro_rules! script {
    ($file:literal) => {
        Script(&[include_str!(concat!("scripts/", $file, ".lua"))])
    };
}

// Clients
pub(crate) const DISPATCH_DELAYED: Script = script!("dispatch_delayed");
pub(crate) const LIST_DELAYED: Script = script!("list_delayed");
pub(crate) const LIST_FAILING: Script = script!("list_failing");
pub(crate) const RETRY_NOW: Script = script!("retry_now");
pub(crate) const READ_DEAD_LETTERS: Script = script!("read_dead_letters");
/// The server's time in ms, and the id of the newest dead letter if there is one.
pub(crate) const NEWEST_DEAD_LETTER: Script = Script(&[
    "local time, newest = redis.call('TIME'), redis.call('XREVRANGE', KEYS[1], '+', '-', 'COUNT', 1)[1]\n",
    "return {time[1] * 1000 + math.floor(time[2] / 1000), newest and newest[1]}",
]);
/// The server's time in ms, and all fields of the schedules.
pub(crate) const READ_SCHEDULES: Script = Script(&[
    "local time = redis.call('TIME')\n",
    "return {time[1] * 1000 + math.floor(time[2] / 1000), redis.call('HGETALL', KEYS[1])}",
]);
pub(crate) const PAUSE_SCHEDULE: Script = script!("pause_schedule");
pub(crate) const CANCEL: Script = Script(&[ENDED, include_str!("scripts/cancel.lua")]);
pub(crate) const BACKLOG: Script = script!("backlog");
pub(crate) const UNLOCK: Script = script!("unlock");
/// When the first delayed task is due, without the task itself, which may be large.
pub(crate) const NEXT_DUE: Script = Script(&["return redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2]"]);

// Workers
pub(crate) const CREATE_GROUP: Script = script!("create_group");
pub(crate) const RECLAIM: Script = script!("reclaim");
pub(crate) const END_SEARCH: Script = script!("end_search");
pub(crate) const READ_CLAIMED: Script = script!("read_claimed");
pub(crate) const HEARTBEAT: Script = script!("heartbeat");
pub(crate) const RETURN_ENTRIES: Script = script!("return_entries");
pub(crate) const RETURN_UNRECEIVED: Script = script!("return_unreceived");
pub(crate) const SCHEDULE_RETRIES: Script = Script(&[ENDED, include_str!("scripts/schedule_retries.lua")]);
/// Only in a cluster. On one server `SCHEDULE_RETRIES` extends the locks.
pub(crate) const EXTEND_LOCK: Script = script!("extend_lock");
/// Only if both streams are on one server.
pub(crate) const MOVE_DEAD_LETTER: Script = Script(&[ENDED, include_str!("scripts/move_dead_letter.lua")]);
pub(crate) const DELETE_CONSUMER: Script = script!("delete_consumer");
pub(crate) const REPORT_TIMINGS: Script = script!("report_timings");
pub(crate) const RECORD_INSTANCE: Script = script!("record_instance");
/// The record that the Go version reads. After the DEL, a server that is out of memory accepts the SET.
pub(crate) const RECORD_INSTANCE_FOR_GO: Script =
    Script(&["redis.call('DEL', KEYS[1]) return redis.call('SET', KEYS[1], ARGV[1], 'EX', ARGV[2])"]);
pub(crate) const DECLARE_SCHEDULES: Script = script!("declare_schedules");

// The leader. All but the first need one of the two fences in front.
pub(crate) const READ_DUE: Script = script!("leader/read_due");
pub(crate) const FENCE_BY_LEASE: Script = script!("leader/fence_by_lease");
pub(crate) const FENCE_BY_TOKEN: Script = script!("leader/fence_by_token");
/// Stands in for a fence where any instance may run the script.
pub(crate) const NO_FENCE: Script = Script(&["local function leads() return true end\n"]);
/// Takes the place of the leader's fence. It deletes a key that does not exist: after a script's first write, a server
/// that is out of memory lets it finish.
pub(crate) const NO_FENCE_WITH_WRITE: Script =
    Script(&["local function leads() redis.call('DEL', KEYS[1]) return true end\n"]);
pub(crate) const MOVE_RETRIES: Script = Script(&[
    include_str!("scripts/append_task.lua"),
    include_str!("scripts/index.lua"),
    include_str!("limits/moved.lua"),
    include_str!("scripts/leader/move_retries.lua"),
]);
pub(crate) const POSTPONE: Script = script!("leader/postpone");
pub(crate) const COLLECT_TIMINGS: Script = script!("leader/collect_timings");
pub(crate) const DELETE_TIMINGS: Script = script!("leader/delete_timings");
pub(crate) const PUBLISH_CAPACITY: Script = script!("leader/publish_capacity");
pub(crate) const DELETE_IDLE_CONSUMERS: Script = script!("leader/delete_idle_consumers");
pub(crate) const DROP_DEAD_LETTERS: Script = Script(&[
    include_str!("scripts/inspect/streams.lua"),
    include_str!("scripts/leader/drop_dead_letters.lua"),
]);
pub(crate) const REMOVE_SCHEDULE: Script = script!("leader/remove_schedule");

// The leader in a cluster, where the keys of one move can be on several nodes
pub(crate) const CHECK_REMOVAL: Script = script!("leader/check_removal");
pub(crate) const ADD_DEAD_LETTERS: Script = script!("leader/add_dead_letters");
pub(crate) const REMOVE_DELAYED: Script = script!("leader/remove_delayed");

impl Script {
    /// The command that runs the script behind a fence, which defines `leads()` and takes the first two keys and
    /// arguments.
    pub(super) fn eval_behind(
        self,
        fence: Self,
        fence_keys: [&str; 2],
        fence_arguments: [&str; 2],
        keys: &[&str],
    ) -> Cmd {
        let mut eval = cmd("EVAL");
        eval.arg([fence.0, self.0].concat().concat()).arg(2 + keys.len());
        eval.arg(&fence_keys).arg(keys).arg(&fence_arguments);
        eval
    }

    /// The command that runs the script on these keys. Arguments can be added to it.
    pub(super) fn eval(self, keys: &[&str]) -> Cmd {
        let mut eval = cmd("EVAL");
        eval.arg(self.0.concat()).arg(keys.len()).arg(keys);
        eval
    }

    /// The command that runs the script on these keys with these arguments.
    pub(super) fn eval_with(self, keys: &[&str], arguments: &[impl ToRedisArgs]) -> Cmd {
        let mut eval = self.eval(keys);
        eval.arg(arguments);
        eval
    }
}

/// Whether a script can copy all fields of this entry.
pub(crate) fn fits_script(entry: &Entry) -> bool {
    2 * entry.fields.len() <= MAX_UNPACKED
}
