//! Rate and concurrency limits. A limited task waits outside the stream, and enters it when it may run.
//!
//! A task passes its [lanes](crate::runner::model::LaneList) in turn, and takes a *permit* from each. A lane that
//! has none left holds it back. With all its permits, a task is *admitted* to the stream. The script that ends it releases
//! them and admits the next. Heartbeats and reclaiming cover a crash, so a permit needs no expiry.
//!
//! | key | type | content |
//! |---|---|---|
//! | `limits` | hash | for each limit in use: the numbers in force, when they were last declared, and counts |
//! | `limit-lanes` | hash | for each lane: its permits, the ends of its *line* of held-back tasks, and its recent starts |
//! | `limit-tasks` | hash | for each task: its lanes and permits, and its entry's id or its fields and neighbours in a line |
//! | `limit-held` | sorted set | the lanes that have a line, in lexical order |
//! | `limit-timers` | sorted set | lanes, by when their rate allows the next task |
//! | `limit-checks` | sorted set | admitted tasks, by when to check that they still exist; also strays |
//!
//! Each record is deleted with its last use. Every script is atomic and safe for any instance to run, so none is fenced.
//!
//! Start at `rules.lua`. Its parts are `declarations.lua`, `permits.lua`, `pairs.lua`, `line.lua`, `lane_timers.lua` and
//! `commit.lua`. They work on records in memory, which `records.lua` loads and `writer.lua` saves.
//!
//! The last task that a concurrency lane has admitted is the lane's *holder*, if it has no other lane. The lane's record
//! then names its entry, and `limit-checks` lists the lane instead of the task. So `hand_over.lua` can pass the permit on
//! in half the time that the rules take, and leaves the new holder's own record stale. Any other script that loads a
//! holder makes it an ordinary admitted task, as the repair does after a second.
//!
//! A *stray* has the record of a held-back task, but is in no line and no count. Only a script that fails halfway leaves one.
//! `workflow/enqueue.lua` stores a batch's new tasks that way until the limits commit, each with a check, at which `repair.lua`
//! moves it to the stream. A stray without a check waits for `reset.lua`.
//!
//! # Stored forms
//!
//! Each has one file that describes, packs and parses it: `limit_record.lua`, `lane_record.lua`, `task_record.lua`,
//! `lane_name.lua`, `lane_list.lua` and `scores.lua`. A limit's record is JSON, so other scripts can use its values by name.
//!
//! A rate's records are deleted once its burst has refilled. A coalescing key's stay until an instance finds that the entries
//! from before its last run have ended, and that no keyless task needs them; see `coalesce.rs`.
//!
//! # Partly lost records
//!
//! If Redis loses only some of the records, the tasks of the affected keys can get stuck.
//!
//! The queue repairs this once no other limited task is queued, running or waiting for its time. An instance then logs a
//! warning, resets the limits and returns the stuck tasks to the queue. They may run out of order, or twice. If an instance
//! has recently failed to read a coalescing task, the repair can come a few hours later.
//!
//! If more than about 500 tasks are stuck, they return in steps of that size. Each step waits until the queue is empty.
//!
//! The same repair applies if a server accepts a command and then refuses it later in the same script. After such a failure,
//! a batch can also count a task twice.

pub(super) mod admit;
pub(super) mod dispatch;
pub(super) mod inspect;

use redis::Cmd;

use super::script::id_seed;
use super::{QueueKeys, Script, Session};

/// The limits of a queue, and the tasks that they hold back.
pub(crate) struct LimitStore<'a> {
    pub(super) session: Session<'a>,
}

impl QueueKeys {
    /// It exists while any limit is in use.
    pub(super) fn limits(&self) -> String {
        self.beside_stream("limits")
    }

    pub(super) fn limit_lanes(&self) -> String {
        self.beside_stream("limit-lanes")
    }

    pub(super) fn limit_tasks(&self) -> String {
        self.beside_stream("limit-tasks")
    }

    pub(super) fn limit_held(&self) -> String {
        self.beside_stream("limit-held")
    }

    /// In the order in which scripts name them.
    pub(crate) fn limit_keys(&self) -> [String; 6] {
        let [timers, checks] = ["limit-timers", "limit-checks"].map(|name| self.beside_stream(name));
        [self.limits(), self.limit_lanes(), self.limit_tasks(), self.limit_held(), timers, checks]
    }

    /// The channel that announces a new first timer. Scripts derive it from the key.
    pub(super) fn limits_channel(&self) -> String {
        format!("taskrunner:wake:{}", self.limits())
    }

    /// The command that runs a script which includes `rules.lua`, on the stream, the limits' keys and its own.
    pub(super) fn eval_limits(&self, script: Script, own: &[&str]) -> Cmd {
        let limits = self.limit_keys();
        let keys = [&self.stream].into_iter().chain(&limits).map(String::as_str).chain(own.iter().copied());
        script.eval_with(&Vec::from_iter(keys), &[id_seed()])
    }
}
