//! The Lua scripts of the task queue, and the commands that run them. They are sent with EVAL, like those of the lease,
//! unless they are [large and frequent](super::digests).

use redis::{Cmd, ToRedisArgs, cmd};

use crate::runner::model::Entry;

/// The most values that a script passes to one command. Lua's stack has room for 8000.
const MAX_UNPACKED: usize = 4000;

/// An assembled script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Script(pub(crate) &'static str);

/// The script at this path within the store, without `.lua`.
macro_rules! script {
    ($path:literal) => {
        $crate::runner::store::scripts::Script($crate::lua::lua!("runner/store/", $path, ".lua"))
    };
}
pub(crate) use script;

/// What a script that includes `fence.lua` checks first.
#[derive(Clone, Copy)]
pub(super) enum FenceCheck<'a> {
    /// That the term holds this lease.
    Lease { lease: &'a str, term: &'a str, id: &'a str, token: &'a str },
    /// That this key has no higher token.
    Token { key: &'a str, token: &'a str },
    /// Nothing, so any instance may run the script.
    None,
    /// Nothing, but it deletes this unused key: after a script's first write, a server that is out of memory lets it
    /// finish.
    OnlyWrite { key: &'a str },
}

// Clients
pub(crate) const DISPATCH_DELAYED: Script = script!("scripts/dispatch_delayed");
pub(crate) const LIST_DELAYED: Script = script!("scripts/list_delayed");
pub(crate) const LIST_FAILING: Script = script!("scripts/list_failing");
pub(crate) const RETRY_NOW: Script = script!("scripts/retry_now");
pub(crate) const READ_DEAD_LETTERS: Script = script!("scripts/read_dead_letters");
pub(crate) const NEWEST_DEAD_LETTER: Script = script!("scripts/newest_dead_letter");
pub(crate) const READ_SCHEDULES: Script = script!("scripts/read_schedules");
pub(crate) const PAUSE_SCHEDULE: Script = script!("scripts/pause_schedule");
pub(crate) const CANCEL: Script = script!("scripts/cancel");
pub(crate) const OTHER_GROUPS: Script = script!("scripts/other_groups");
pub(crate) const BACKLOG: Script = script!("scripts/backlog");
pub(crate) const UNLOCK: Script = script!("scripts/unlock");
pub(crate) const NEXT_DUE: Script = script!("scripts/next_due");

// Workers
pub(crate) const CREATE_GROUP: Script = script!("scripts/create_group");
pub(crate) const RECLAIM: Script = script!("scripts/reclaim");
pub(crate) const END_SEARCH: Script = script!("scripts/end_search");
pub(crate) const READ_CLAIMED: Script = script!("scripts/read_claimed");
pub(crate) const HEARTBEAT: Script = script!("scripts/heartbeat");
pub(crate) const RETURN_ENTRIES: Script = script!("scripts/return_entries");
pub(crate) const RETURN_UNRECEIVED: Script = script!("scripts/return_unreceived");
pub(crate) const SCHEDULE_RETRIES: Script = script!("scripts/schedule_retries");
/// Only in a cluster. On one server `SCHEDULE_RETRIES` extends the locks.
pub(crate) const EXTEND_LOCK: Script = script!("scripts/extend_lock");
/// Only if both streams are on one server.
pub(crate) const MOVE_DEAD_LETTER: Script = script!("scripts/move_dead_letter");
pub(crate) const DELETE_CONSUMER: Script = script!("scripts/delete_consumer");
pub(crate) const REPORT_TIMINGS: Script = script!("scripts/report_timings");
pub(crate) const RECORD_INSTANCE: Script = script!("scripts/record_instance");
pub(crate) const RECORD_INSTANCE_FOR_GO: Script = script!("scripts/record_for_go");
pub(crate) const DECLARE_SCHEDULES: Script = script!("scripts/declare_schedules");

// The leader. All but the first include the fence.
pub(crate) const READ_DUE: Script = script!("scripts/leader/read_due");
pub(crate) const MOVE_RETRIES: Script = script!("scripts/leader/move_retries");
pub(crate) const POSTPONE: Script = script!("scripts/leader/postpone");
pub(crate) const COLLECT_TIMINGS: Script = script!("scripts/leader/collect_timings");
pub(crate) const DELETE_TIMINGS: Script = script!("scripts/leader/delete_timings");
pub(crate) const PUBLISH_CAPACITY: Script = script!("scripts/leader/publish_capacity");
pub(crate) const DELETE_IDLE_CONSUMERS: Script = script!("scripts/leader/delete_idle_consumers");
pub(crate) const DROP_DEAD_LETTERS: Script = script!("scripts/leader/drop_dead_letters");
pub(crate) const REMOVE_SCHEDULE: Script = script!("scripts/leader/remove_schedule");

// The leader in a cluster, where the keys of one move can be on several nodes
pub(crate) const CHECK_REMOVAL: Script = script!("scripts/leader/check_removal");
pub(crate) const ADD_DEAD_LETTERS: Script = script!("scripts/leader/add_dead_letters");
pub(crate) const REMOVE_DELAYED: Script = script!("scripts/leader/remove_delayed");

impl Script {
    /// The command that runs a script which includes `fence.lua`. Arguments can be added to it.
    pub(super) fn eval_behind(self, fence: FenceCheck<'_>, keys: &[&str]) -> Cmd {
        let (fence_keys, arguments) = match fence {
            FenceCheck::Lease { lease, term, id, token } => ([lease, term], ["lease", id, token]),
            FenceCheck::Token { key, token } => ([key; 2], ["token", "", token]),
            FenceCheck::None => ([keys[0]; 2], ["none", "", ""]),
            FenceCheck::OnlyWrite { key } => ([key; 2], ["write", "", ""]),
        };
        self.eval_with(&[&fence_keys, keys].concat(), &arguments)
    }

    /// The command that runs the script on these keys. Arguments can be added to it.
    pub(super) fn eval(self, keys: &[&str]) -> Cmd {
        let mut eval = cmd("EVAL");
        eval.arg(self.0).arg(keys.len()).arg(keys);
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
