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
//! `rules.lua` has the rules, `line.lua` the lines, `records.lua` the records and `encoding.lua` a lane's stored form.
//!
//! The last task that a concurrency lane has admitted is the lane's *holder*, if it has no other lane. The lane's record
//! then names its entry, and `limit-checks` lists the lane instead of the task. So `hand_over.lua` can pass the permit on
//! in half the time that the rules take, and leaves the new holder's own record stale. Any other script that loads a
//! holder makes it an ordinary admitted task, as the repair does after a second.
//!
//! A task with both keyed limits takes their two permits together, or it would hold back tasks that share only one of its
//! keys. It waits in the line of whichever is full, and may have to change lines. So that a backlog does not change lines
//! with it, it first needs a permit of its *pair's* lane, which is a further key of its concurrency limit. That lane takes
//! the first place among its lanes until it has both permits. A concurrency limit of 1 keeps the order, and so has no pairs.
//!
//! A *stray* has the record of a held-back task, but is in no line and no count. Only a script that fails halfway leaves one.
//! `workflow/enqueue.lua` stores a batch's new tasks that way until the limits commit, each with a check, at which `repair.lua`
//! moves it to the stream. A stray without a check waits for `reset.lua`.
//!
//! `hand_over.lua`, `moved.lua` and `coalesce/swap.lua` decode records by position, as the scripts of release 9215a0f do.
//!
//! # Stored forms
//!
//! A `<limit>` is the task's name, a tab and a digit: 1 for `concurrency_by` or `coalesce_by`, 2 for `rate_limit_by`, 3 for
//! `concurrency` and 4 for `rate_limit`. A `<lane>` is a limit followed by a key as a JSON string, with a SHA-1 for
//! everything beyond 100 characters. `<numbers>` are `<count> <period in µs, or 0> <burst>`.
//!
//! - `limits` has JSON for each limit: its `numbers` (empty once removed), their `source`, when it was last `declared`, for
//!   how many seconds looser declarations have `disputed` it, the counts `waiting`, `admitted` and `users`, its `coalescing`
//!   times, after a change the cursor `revisit_from`, and what was `refused`; see `coalesce/refusals.rs`.
//! - A coalescing key's lane also has its quiet time, its postponement and its last run. A coalescing task's record also has
//!   its open batch, and its order if its id does not give that.
//! - The scores of `limit-timers` and `limit-checks` are Unix µs. A timer also says when to delete a lane's record.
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
