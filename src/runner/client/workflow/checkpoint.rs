//! A running task's progress and checkpoint.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::runner::client::context::Context;
use crate::runner::client::payload::to_limited_json;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Progress, read_json};
use crate::runner::store::{RunUpdate, Session};

const MAX_CHECKPOINT_BYTES: usize = 64 << 10;

/// # Checkpoints and progress
///
/// A checkpoint is for the task's next run, and progress is for people who watch it. Each of these calls is a round trip.
impl Context {
    /// Reports how far the task has got, for [`Inspector::task`](crate::runner::Inspector::task),
    /// `queue show` and the dashboard. A `total` of 0 means unknown.
    ///
    /// Beyond [`hung_after`](crate::runner::Builder::hung_after), only progress or a checkpoint that changes shows that
    /// the run is not [stuck](crate::guide::problems#long-tasks).
    ///
    /// # Errors
    ///
    /// [`Cancelled`](ErrorKind::Cancelled) if another instance has taken the task over; nothing was written.
    /// [`Transient`](ErrorKind::Transient), [`Unknown`](ErrorKind::Unknown) and [`Permanent`](ErrorKind::Permanent) if
    /// the call fails. It is safe to repeat.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn report_progress(&self, done: u64, total: u64) -> Result<(), Error> {
        self.save(RunUpdate::Progress(Progress { done, total }))
    }

    /// Saves a cursor, which the task's next run gets from [`checkpoint`](Self::checkpoint) after a deploy, a crash or
    /// a retry. It is deleted when the task ends, or 30 days after the last write.
    ///
    /// Once a run has saved one, a [stop](crate::runner::TaskRunner::stop) asks it to end at once, unless you have set
    /// [`interrupt_after`](crate::runner::Builder::interrupt_after).
    ///
    /// It waits for the replicas, and is repeated for up to two call limits if a failover or a lost connection interrupts it.
    ///
    /// # Errors
    ///
    /// Those of [`report_progress`](Self::report_progress), and [`Payload`](ErrorKind::Payload) if the cursor
    /// cannot be written as JSON, or takes more than 64 KiB.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn save_checkpoint(&self, cursor: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let json = to_limited_json("checkpoint", self.task(), cursor, MAX_CHECKPOINT_BYTES)?;
        self.save(RunUpdate::Checkpoint(json))?;
        self.run().set_resumable();
        // A stop may have begun before this.
        if self.scope.interrupting_resumable.is_set() {
            self.run().end().set();
        }
        Ok(())
    }

    /// Reads the cursor that this or an earlier run has [saved](Self::save_checkpoint) last. Returns `None`
    /// if no run has saved one.
    ///
    /// # Errors
    ///
    /// [`Payload`](ErrorKind::Payload) if the cursor cannot be read as a `T`.
    /// [`Transient`](ErrorKind::Transient), [`Unknown`](ErrorKind::Unknown) and
    /// [`Permanent`](ErrorKind::Permanent) if the call fails.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        let in_test = self.workflow().test.as_ref().map(|test| test.saved.clone());
        let saved = match in_test {
            Some(saved) => saved,
            None => self
                .client()
                .for_queue(self.queue())?
                .with_session(|session| session.runs().read(self.id()))?,
        };
        let Some(json) = saved.checkpoint else { return Ok(None) };
        self.workflow().effects.has_saved = true;
        read_json(&json).map(Some).map_err(|error| {
            let what =
                format!("could not read the checkpoint of task {:?} as the requested type", self.task());
            Error::with(ErrorKind::Payload, what, error)
        })
    }

    fn save(&self, update: RunUpdate) -> Result<(), Error> {
        if let Some(test) = &mut self.workflow().test {
            match update {
                RunUpdate::Start => {}
                RunUpdate::Progress(progress) => test.saved.progress = Some(progress),
                RunUpdate::Checkpoint(json) => test.saved.checkpoint = Some(json),
            }
            return Ok(());
        }
        self.workflow().effects.has_saved = true;

        let run = self.run();
        match &update {
            RunUpdate::Start => {}
            RunUpdate::Progress(progress) => run.progress().note_progress(*progress, run.began.elapsed()),
            RunUpdate::Checkpoint(json) => run.progress().note_checkpoint(json, run.began.elapsed()),
        }

        let (client, fetched) = (self.client().for_queue(self.queue())?, &self.entry);
        let save =
            |session: &mut Session<'_>| session.runs().save(fetched.entry(), &fetched.batch.consumer, update);
        if !fetched.is_foreign() && client.with_session(save)? {
            return Ok(());
        }
        fetched.batch.set_lost(self.entry.index);
        Err(Error::new(ErrorKind::Cancelled, "this instance no longer holds the task"))
    }
}
