//! The inspector: reading and managing all queues of a group.

use std::time::Duration;

use super::handle::Client;
use crate::base::Instant;
use crate::election::{Leader, RedisStore};
use crate::runner::error::Error;
#[cfg(doc)]
use crate::runner::error::ErrorKind;
use crate::runner::model::QueueSnapshots;
use crate::runner::model::{
    FinishedTask, InstanceInfo, QueueInfo, TaskInfo, TaskLookup, TaskPage, TaskQuery, TaskState,
};
use crate::runner::settings::Queue;
use crate::runner::store::{InspectedQueue, Purged};

/// Looks into a group's queues, and pauses, resumes and purges them. It works from any process.
///
/// Queues are named as for [`Queue::named`], so the default queue is `"queue"`. A queue that does not exist is empty.
/// A method can make several Redis calls, each within the client's [call limit](super::ClientBuilder::call_limit).
///
/// # Examples
///
/// ```no_run
/// use taskrunner::runner::{Client, TaskQuery, TaskState};
///
/// let inspector = Client::builder("redis://127.0.0.1/", "shop").connect()?.inspector();
/// for task in inspector.list("queue", &TaskQuery::new(TaskState::Failing))?.tasks {
///     println!("{} has failed {} times: {:?}", task.id, task.attempts, task.error);
/// }
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Inspector {
    pub(super) client: Client,
}

impl Inspector {
    /// Whether the server has any trace of the group: a queue, a task, an instance or a leader. Use it to tell an idle
    /// group from a misspelt name.
    ///
    /// # Errors
    ///
    /// [`Transient`](ErrorKind::Transient) or [`Unknown`](ErrorKind::Unknown) if the server does not answer.
    /// [`Permanent`](ErrorKind::Permanent) for an invalid argument, a missing permission, a key of the wrong type or a
    /// test client.
    pub fn group_exists(&self) -> Result<bool, Error> {
        self.client.with_session(|session| session.inspection().group_exists())
    }

    /// The names of the group's queues, sorted. The client's own queue is always among them.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists).
    pub fn queue_names(&self) -> Result<Vec<String>, Error> {
        self.client.with_session(|session| session.inspection().queue_names())
    }

    /// The same queues as [`queue_names`](Self::queue_names), with their statistics. It fails if any cannot be read; to
    /// read them one by one, use [`Client::for_queue`] and [`Client::stats`].
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists).
    pub fn queues(&self) -> Result<Vec<QueueInfo>, Error> {
        self.client.with_session(|session| session.inspection().queue_infos())
    }

    /// The live instances, sorted by host. Go instances are not listed, and a killed instance stays for up to 15 s.
    ///
    /// It reads at most 10,000 running tasks for each queue; [`list`](Self::list) has them all. A queue that cannot be
    /// read is skipped, with a warning in the log.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists).
    pub fn instances(&self) -> Result<Vec<InstanceInfo>, Error> {
        self.client.with_session(|session| session.inspection().instance_infos())
    }

    /// Looks a task up by the id that it got when it was dispatched. Returns `None` if it has ended or never existed.
    ///
    /// A few lookups have to scan, which they do in short steps:
    ///
    /// - **A task that has ended:** the lookup scans the stream and the dead letters, from where the last scan stopped. If
    ///   some of the failing tasks are stored in an older format, it scans the failing tasks too.
    /// - **A task that was requeued, retried or made a dead letter in an older format:** the lookup makes the same scans.
    /// - **A failing task with a backoff under a second:** the lookup scans the failing tasks that are about to be due. The
    ///   first such lookup also scans up to 100,000 stream entries.
    /// - **A delayed follow-up, or a delayed task from another language or in an older format:** the lookup scans the delayed tasks.
    ///
    /// A delayed task that was postponed because of its size is found only if it is among the next 500 that are due.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists).
    pub fn task(&self, queue: &str, id: &str) -> Result<Option<TaskInfo>, Error> {
        match self.task_within(queue, id, Duration::MAX)? {
            TaskLookup::Found(task) => Ok(Some(*task)),
            _ => Ok(None),
        }
    }

    /// Like [`task`](Self::task), but stops scanning after `limit`. The next lookup resumes a scan of the queue or the
    /// dead letters, if the Redis user may call `ZADD`.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists).
    pub fn task_within(&self, queue: &str, id: &str, limit: Duration) -> Result<TaskLookup, Error> {
        let deadline = Instant::now() + limit;
        self.with_queue(queue, |queue| queue.find(id, deadline))
    }

    /// What became of a task that has finished. Returns `None` unless its queue has [kept](Queue::keep_finished) it. Call
    /// [`task`](Self::task) first, so that a task which finishes in between is not missed.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists).
    pub fn finished(&self, queue: &str, id: &str) -> Result<Option<FinishedTask>, Error> {
        self.client.for_queue(queue)?.with_session(|session| session.finished().read(id))
    }

    /// Reads one page of tasks. It examines at most 5,000 or about 10 MiB, so continue until [`TaskPage::next`] is `None`.
    /// Tasks that change between two pages can be missed or repeated.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists).
    pub fn list(&self, queue: &str, query: &TaskQuery) -> Result<TaskPage, Error> {
        self.with_queue(queue, |queue| queue.list(query))
    }

    /// Stops the group from starting this queue's tasks until it is [resumed](Self::resume), even across restarts.
    /// Running tasks finish, and dispatching still works. Returns false if it was paused already.
    ///
    /// Go instances ignore a pause.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists). It is safe to repeat.
    pub fn pause(&self, queue: &str) -> Result<bool, Error> {
        self.order(queue, |queue| {
            // So that it is listed even if nothing has used it yet.
            let limit = queue.session.call_limit();
            queue.session.registry().register(limit)?;
            queue.session.consumer_group().set_paused(true)
        })
    }

    /// Ends a [pause](Self::pause). Returns false if the queue was not paused.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists). It is safe to repeat.
    pub fn resume(&self, queue: &str) -> Result<bool, Error> {
        self.order(queue, |queue| queue.session.consumer_group().set_paused(false))
    }

    /// Deletes the queue's tasks in these states, usually [`TaskState::QUEUED`], and releases their unique locks.
    /// Returns how many it deleted, and passes the number so far to `progress` after each step of up to 1,000.
    ///
    /// Workers keep starting tasks meanwhile unless you [pause](Self::pause) the queue first. Then it also waits for
    /// the instances to hand back their prefetched tasks, and logs a warning with the number that they still hold.
    /// That wait lasts up to 10 s, and ends if no task comes back for 1 s.
    ///
    /// Purging waiting or limited tasks also deletes the follow-ups that are on their way to this queue. For that, your
    /// Redis user needs access to the keys of all the group's queues. The purge logs a warning if it cannot empty a queue's
    /// outbox, since follow-ups in there may still run.
    ///
    /// It never deletes a task that an instance holds, even a dead one; see
    /// [Retiring a group](crate::guide::problems#retiring-a-group).
    ///
    /// Other groups that share the stream still run its tasks, unless this group's runners have
    /// [`Queue::delete_on_ack`] on.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists); call it again for the remaining tasks. [`TaskState::Running`] is
    /// refused before anything is deleted.
    pub fn purge(&self, queue: &str, states: &[TaskState], progress: impl FnMut(u64)) -> Result<u64, Error> {
        self.purge_and_report(queue, states, None, progress).map(|purged| purged.deleted)
    }

    /// Like [`purge`](Self::purge), and also says what it has missed.
    pub(crate) fn purge_and_report(
        &self,
        queue: &str,
        states: &[TaskState],
        cutoff: Option<u64>,
        mut progress: impl FnMut(u64),
    ) -> Result<Purged, Error> {
        if states.contains(&TaskState::Running) {
            return Err(Error::options("running tasks cannot be purged; cancel them instead"));
        }
        self.order(queue, |queue| queue.purge(states, cutoff, &mut progress))
    }

    /// The queue that runners have declared for a task, if this user may read that.
    #[cfg(feature = "cli")]
    pub(crate) fn queue_of(&self, task: &str) -> Result<Option<String>, Error> {
        self.client.with_session(|session| {
            let limit = session.call_limit();
            match session.registry().read_as_producer(limit) {
                Ok(registry) => Ok(registry.queue_of(task).map(str::to_owned)),
                Err(error) if error.may_pass() => Err(error),
                Err(_) => Ok(None),
            }
        })
    }

    /// The cutoff with which a later purge spares the tasks that arrive from now on.
    #[cfg(feature = "cli")]
    pub(crate) fn purge_cutoff(&self, queue: &str) -> Result<u64, Error> {
        let time = self.client.for_queue(queue)?.with_session(|session| Ok(session.server_millis()))?;
        time.map_err(|error| Error::call(format!("read queue {queue:?}"), error))
    }

    /// Moves the tasks that [limits](crate::guide::rate_limits) hold back into the queue. Use it if only Go
    /// instances are left, or no worker has the tasks' definition any more. Returns how many it moved, and passes the number so far to
    /// `progress` after each step of up to 1,000.
    ///
    /// Workers then run these tasks as fast as they can, in any order. One that no worker knows becomes a dead letter after an
    /// hour. Remove the limits from the producers first, or some tasks may remain.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists); call it again for the remaining tasks. It is refused while a worker
    /// that has the limits runs, and for 3 s after that.
    pub fn admit_all(&self, queue: &str, mut progress: impl FnMut(u64)) -> Result<u64, Error> {
        self.order(queue, |queue| queue.session.limits().admit_all(&mut progress))
    }

    /// Moves a queue's [stranded tasks](crate::guide::from_go#stranded-tasks) to where Go instances can see them, and returns
    /// how many. No delayed task runs early.
    ///
    /// It always enqueues stranded delayed tasks that are due, and forwards the outbox. If only Go instances are running,
    /// it also does what [`admit_all`](Self::admit_all) does, gives the main queue's later delayed tasks to the Go leader, and
    /// retries the failing tasks at once.
    ///
    /// # Errors
    ///
    /// Those of [`admit_all`](Self::admit_all); call it again for the remaining tasks.
    pub fn hand_over(&self, queue: &str) -> Result<u64, Error> {
        self.order(queue, |queue| queue.hand_over())
    }

    /// The group's server and its name.
    pub(crate) fn server_and_group(&self) -> Result<(&RedisStore, &str), Error> {
        let store = self.client.store()?;
        Ok((store.redis(), &store.keys.group))
    }

    /// Reads the queues of [`queue_names`](Self::queue_names), and the default queue if that can be read.
    pub(crate) fn queue_snapshots(&self, leader: Option<&Leader>) -> Result<QueueSnapshots, Error> {
        self.client.with_session(|session| session.inspection().queue_snapshots(leader))
    }

    /// Deletes what is left of the group's queues once they are empty.
    pub(crate) fn forget_group(&self) -> Result<(), Error> {
        self.client.order(|session| session.inspection().forget_group())
    }

    pub(super) fn with_queue<T>(
        &self,
        name: &str,
        body: impl FnOnce(&mut InspectedQueue<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.client.with_session(|session| session.inspection().with_queue(&Queue::named(name), body))
    }

    /// Like [`with_queue`](Self::with_queue), but each call waits for the replicas.
    pub(super) fn order<T>(
        &self,
        name: &str,
        body: impl FnOnce(&mut InspectedQueue<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.client.order(|session| session.inspection().with_queue(&Queue::named(name), body))
    }
}
