//! Setting, listing, running and pausing the schedules of periodic tasks.

use std::iter;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde_json::value::RawValue;

use super::handle::Client;
use super::payload::{is_same_json, to_json};
use super::prepare::{MessageOptions, Preparer};
use crate::base::log;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, DeclaredSchedule, ScheduleInfo, ScheduleRecord, Task};
use crate::runner::store::{SchedulePresence, is_denied};
use crate::schedule::Schedule;

/// # Schedules
impl Client {
    /// Adds a schedule while the program runs, such as one for each customer. For a fixed one, use
    /// [`Builder::periodic`](crate::runner::Builder::periodic) instead.
    ///
    /// It is stored under its [name](Schedule::name) until [`remove_schedule`](Self::remove_schedule), and no instance has to declare
    /// it. Only Redis holds it, so consider [syncing it from your database](crate::guide::periodic#syncing-them-from-your-database).
    ///
    /// It replaces the group's stored schedule of that name. Setting the same one again changes nothing, so repeat the call
    /// after an error. A schedule without a [name](Schedule::name) gets its task's, and fails if the stored one has another task or payload.
    ///
    /// If this client has declared a task of the same name, that task's options apply, and another queue or
    /// uniqueness is refused. The task's queue and uniqueness are
    /// stored with the schedule, so set it again after you change them. In another queue, it is unpaused and
    /// [does not catch up](crate::guide::periodic#changing-a-schedule).
    /// Such a move is not atomic: after an error or a cluster's failover, it can be in neither queue or in both until you set it again.
    ///
    /// It does not check that a runner has a handler for the task, or that the handler can read the payload.
    ///
    /// A schedule that gets another timing does not catch up. The exception is an occurrence of the last minute that both
    /// timings share, which follows the `Missed` policy. The log warns of a dropped occurrence or a lost pause.
    ///
    /// Clients that set one name in different queues at once leave one schedule and double no occurrence, unless a call fails or
    /// Redis fails over.
    ///
    /// # A name that a runner declares
    ///
    /// You cannot set such a name until the group runs without that declaration. To turn a declared schedule into a stored one in
    /// a single deploy, rename it. Both then run until the last old instance stops.
    ///
    /// If a deploy declares a stored name, the declaration wins while it lasts, with a warning. It does not catch up on what the
    /// stored schedule has missed. In different queues, both run.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) if the schedule is invalid, its name has more than 512 bytes, its message has more than
    /// 64 KiB, a runner declares its name, or it needs a name of its own. Otherwise those of [`dispatch`](Self::dispatch).
    /// Once a move has taken the schedule
    /// out of its old queue, a transient failure has the kind [`Unknown`](ErrorKind::Unknown).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Schedule, Task, TestClient};
    ///
    /// let (report, client) = (Task::<String>::new("report"), TestClient::new());
    /// // Each customer's schedule needs a name of its own.
    /// let morning = Schedule::cron("0 8 * * *", "Europe/London").name("report:acme");
    /// client.set_schedule(&report, "acme", morning)?;
    /// assert!(client.schedule("report:acme")?.is_some_and(|schedule| schedule.task == "report"));
    ///
    /// assert!(client.remove_schedule("report:acme")?);
    /// assert!(client.schedule("report:acme")?.is_none());
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "cron", alias = "recurring")]
    pub fn set_schedule(
        &self,
        task: impl Into<AnyTask>,
        payload: &(impl Serialize + ?Sized),
        schedule: Schedule,
    ) -> Result<(), Error> {
        let task = self.task_to_schedule(task.into())?;
        task.check()?;
        let payload = to_json(task.name(), payload)?;
        // Without a usable key, every run would fail.
        task.limits().lanes(task.name(), &payload)?;

        let is_named = schedule.name.is_some();
        let schedule = DeclaredSchedule::new(&schedule, &task, &payload, SystemTime::now())?;
        let client = task.queue().map_or_else(|| Ok(self.clone()), |queue| self.for_queue(queue))?;
        if !is_named {
            client.check_same_work(&schedule.name, &payload)?;
        }
        client.store_schedule(&schedule)
    }

    /// Fails if the stored schedule with this task's name has another task or payload.
    fn check_same_work(&self, name: &str, payload: &RawValue) -> Result<(), Error> {
        let Some(old) = self.schedule(name)?.filter(|old| old.stored) else { return Ok(()) };
        let old_payload = RawValue::from_string(old.payload).ok();
        if old.task == name && old_payload.is_none_or(|old| is_same_json(&old, payload)) {
            return Ok(());
        }
        Err(Error::options(format!(
            "the schedule was not set, because {name:?} is stored with another task or payload; give each schedule its own \
             Schedule::name, or name this one {name:?} to replace that"
        )))
    }

    /// Removes a [stored schedule](Self::set_schedule), in whichever queue it is. Returns whether there was one.
    ///
    /// Once this has returned, no further occurrence is dispatched. Tasks that are in the queue already still run.
    /// It does not search queues that the ACL denies to this user.
    ///
    /// # Errors
    ///
    /// Those of [`cancel_delayed`](Self::cancel_delayed); [`Permanent`](ErrorKind::Permanent) if the schedule is not stored,
    /// but declared by a runner. A transient failure halfway has the kind [`Unknown`](ErrorKind::Unknown); repeat the call.
    ///
    /// # Examples
    ///
    /// See [`set_schedule`](Self::set_schedule).
    pub fn remove_schedule(&self, name: &str) -> Result<bool, Error> {
        self.backend().remove_schedule(name)
    }

    /// Looks up a declared or stored schedule, in whichever queue it is.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// See [`set_schedule`](Self::set_schedule).
    pub fn schedule(&self, name: &str) -> Result<Option<ScheduleInfo>, Error> {
        self.backend().schedule(name)
    }

    /// Lists the schedules of this queue's [periodic tasks](crate::runner::Builder::periodic), by name. That includes the
    /// [stored](Self::set_schedule) ones of this queue only. For the whole group, use [`for_queue`](Self::for_queue) with each of the
    /// [`queue_names`](crate::runner::Inspector::queue_names).
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::Client;
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// for schedule in client.schedules()? {
    ///     println!("{} ({}) is next due at {:?}", schedule.name, schedule.timing, schedule.next);
    /// }
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn schedules(&self) -> Result<Vec<ScheduleInfo>, Error> {
        let all = self.with_session(|session| session.schedules().list("", usize::MAX))?;
        Ok(all.into_iter().map(ScheduleInfo::from).collect())
    }

    /// Lists one page of [`schedules`](Self::schedules). `after` is the last name of the previous page, or `""` for the first.
    /// Only the last page has fewer than `limit`.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Schedule, TestClient};
    ///
    /// let client = TestClient::new();
    /// for name in ["acme", "globex", "initech"] {
    ///     client.set_schedule("report", name, Schedule::cron("@daily", "UTC").name(name))?;
    /// }
    /// let first = client.schedules_after("", 2)?;
    /// let second = client.schedules_after(&first[1].name, 2)?;
    /// assert_eq!(second[0].name, "initech");
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn schedules_after(&self, after: &str, limit: usize) -> Result<Vec<ScheduleInfo>, Error> {
        self.backend().schedules_after(after, limit)
    }

    /// Adds the task of a schedule to the queue now, also if the schedule is paused. Its next time stays the same. Returns the
    /// task's id.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch`](Self::dispatch); [`UnknownTask`](ErrorKind::UnknownTask) if there is no schedule with this name.
    /// A new one is there a moment after its instance was started.
    ///
    /// # Examples
    ///
    /// See [`pause_schedule`](Self::pause_schedule).
    #[doc(alias = "trigger")]
    pub fn run_schedule(&self, name: &str) -> Result<String, Error> {
        let schedules = self.with_session(|session| session.schedules().scan())?;
        let declared = schedules.iter().find(|schedule| schedule.name == name);
        if declared.is_none_or(|schedule| schedule.is_retired)
            && let Some((client, stored)) = self.find_stored(name)?
        {
            return client.add_task_of(&stored);
        }
        self.add_task_of(declared.ok_or_else(|| self.no_schedule(name))?)
    }

    /// Pauses a schedule, until [`resume_schedule`](Self::resume_schedule).
    ///
    /// # Errors
    ///
    /// Those of [`cancel_delayed`](Self::cancel_delayed); [`UnknownTask`](ErrorKind::UnknownTask) if there is no schedule with
    /// this name.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::runner::Client;
    ///
    /// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
    /// client.pause_schedule("nightly")?;
    /// // After the maintenance:
    /// client.resume_schedule("nightly")?;
    /// client.run_schedule("nightly")?; // Makes up for the run that the pause has skipped.
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn pause_schedule(&self, name: &str) -> Result<(), Error> {
        self.set_paused(name, true)
    }

    /// Resumes a schedule. It does not make up for the times during the pause.
    ///
    /// # Errors
    ///
    /// Those of [`pause_schedule`](Self::pause_schedule).
    ///
    /// # Examples
    ///
    /// See [`pause_schedule`](Self::pause_schedule).
    pub fn resume_schedule(&self, name: &str) -> Result<(), Error> {
        self.set_paused(name, false)
    }

    /// Stores a schedule in this client's queue.
    pub(super) fn store_schedule(&self, schedule: &DeclaredSchedule) -> Result<(), Error> {
        schedule.check_stored()?;
        self.backend().set_schedule(schedule)?;
        if let Some(warning) = &schedule.warning {
            log::warn!("schedule {:?}: {warning}", schedule.name);
        }
        Ok(())
    }

    /// The group's schedule with this name, and the client of its queue.
    pub(super) fn find_schedule(&self, name: &str) -> Result<Option<(Self, ScheduleRecord)>, Error> {
        match self.with_session(|session| session.schedules().find_in_group(name))? {
            Some((queue, schedule)) => Ok(Some((self.for_queue(&queue)?, schedule))),
            None => Ok(None),
        }
    }

    /// The same if it is stored. A user of declared schedules needs no permission for that, and then finds none.
    fn find_stored(&self, name: &str) -> Result<Option<(Self, ScheduleRecord)>, Error> {
        match self.find_schedule(name) {
            Err(error) if is_denied(&error) => Ok(None),
            found => Ok(found?.filter(|(_, schedule)| schedule.is_stored)),
        }
    }

    fn add_task_of(&self, schedule: &ScheduleRecord) -> Result<String, Error> {
        let message = schedule.task()?;
        let lasts = Duration::from_secs(message.unique_for.try_into().unwrap_or(0));
        let heartbeats = Duration::from_nanos(message.reservation_timeout.try_into().unwrap_or(0));
        let mut task = Task::<()>::new(message.task_name).reservation_timeout(heartbeats);
        if let Some(retries) = message.max_retries {
            task = task.retries(retries);
        }
        if let Some(ms) = message.timeout_ms {
            task = task.timeout(Duration::from_millis(ms.get()));
        }
        let task = AnyTask::from(if message.unique { task.unique(lasts) } else { task });
        let preparer = Preparer::new(self, &task, None, MessageOptions::default());
        let prepared = match message.unique {
            true => preparer.with_lock(message.unique_key.into_owned(), lasts, message.payload),
            false => Ok(preparer.with_message(schedule.message.clone())),
        };
        let id = self.add_prepared(&task, iter::once(prepared)).swap_remove(0)?;
        // The task is in the queue even if this fails.
        self.with_session(|session| session.schedules().set_last_run(schedule, &id)).ok();
        Ok(id)
    }

    fn set_paused(&self, name: &str, is_paused: bool) -> Result<(), Error> {
        let mut presence = self.order(|session| session.schedules().set_paused(name, is_paused))?;
        if presence != SchedulePresence::Live
            && let Some((client, _)) = self.find_stored(name)?
        {
            presence = client.order(|session| session.schedules().set_stored_paused(name, is_paused))?;
        }
        if presence == SchedulePresence::Missing { Err(self.no_schedule(name)) } else { Ok(()) }
    }

    fn no_schedule(&self, name: &str) -> Error {
        let (group, queue) = (self.group(), self.queue_name());
        let what = format!(
            "there is no schedule {name:?} in group {group:?}, queue {queue:?}; `taskrunner queue schedules` lists them"
        );
        Error::new(ErrorKind::UnknownTask, what)
    }
}
