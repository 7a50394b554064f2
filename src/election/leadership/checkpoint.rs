//! The value that a leader leaves for its successors.
//!
//! The store orders the writes. The instance remembers the latest one, so that the driver's requests notice its loss and
//! put it back, also after the term. The same goes for the last completed period of `every`.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::heartbeat::{Heartbeat, LONGEST_CALL};
use super::{DriverLink, Leadership, SharedState};
use crate::base::{Backoff, Instant, log, process_id, retry_with_pauses};
use crate::election::model::{
    Answer, Checkpoint, CheckpointValue, CheckpointVersion, Error, JobAnswer, JobScript, LeaseOperation,
    LeaseScript, MAX_CHECKPOINT_BYTES, Progress,
};
use crate::redis::CallError;

const CALL_LIMIT: Duration = Duration::from_secs(2);
/// For how long a call is repeated while the lease is held. That outlasts a restart or a planned failover.
const RETRY_LIMIT: Duration = LONGEST_CALL.saturating_sub(CALL_LIMIT);
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
const BACKOFF: Backoff = Backoff::doubling(SHORTEST_PAUSE, Duration::from_millis(250));

/// # The checkpoint
impl Leadership {
    /// Reads what this group or shard has last [saved](Self::save_checkpoint), in this term or an earlier one. `None` if
    /// it has saved nothing.
    ///
    /// Call it when your job starts, to go on where the last leader stopped. [The guide](crate::guide::checkpoints) has a
    /// complete program.
    ///
    /// # Errors
    ///
    /// The same as for [`save_checkpoint`](Self::save_checkpoint).
    ///
    /// # Examples
    ///
    /// A term made by [`for_test`](Self::for_test) starts without a checkpoint, and keeps its own in memory.
    ///
    /// ```
    /// let leadership = taskrunner::election::Leadership::for_test(1);
    /// assert_eq!(leadership.checkpoint()?, None);
    /// leadership.save_checkpoint("page 17")?;
    /// assert_eq!(leadership.checkpoint()?, Some(b"page 17".to_vec()));
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[doc(alias("cursor", "offset"))]
    pub fn checkpoint(&self) -> Result<Option<Vec<u8>>, Error> {
        let Some(link) = &self.shared.link else {
            self.check_lease()?;
            return Ok(self.shared.checkpoint_of(self.token).map(|it| it.value.0.to_vec()));
        };

        // A save that another thread finishes during the read must not look like a loss.
        let known = self.shared.lock().checkpoint.clone();
        let failed = |error| Error::reading("read the checkpoint of", link.group.name(), error);
        let script = JobScript::ReadCheckpoint { token: self.token };
        let JobAnswer::Checkpoint(stored) = self.call_as_holder(link, script, failed)? else {
            unreachable!("a store answers a read with a checkpoint");
        };

        if known.is_newer_than(stored.as_deref()) {
            log::warn!(
                "group {:?}: Redis has lost the latest checkpoint, so some work may be repeated; a restart, a failover, \
                 a flush or an eviction can cause that",
                link.group.name()
            );
        }
        let latest = self.shared.lock().checkpoint.note(self.token, stored);
        Ok(latest.map(|it| it.value.0.to_vec()))
    }

    /// Leaves up to 64 KiB for the later leaders of this group or shard, such as a position in a log. It replaces the
    /// last checkpoint.
    ///
    /// After `Ok`, every later term reads this value or a newer one. The call waits until the replicas that are in sync have it.
    /// If Redis loses it, this instance puts it back, also after its term. Only if it cannot do so before the next term does that
    /// read an older value, or none.
    ///
    /// It works for as long as the lease is held, so a clean-up can save after the term has ended. A loop therefore still
    /// needs [`check`](Self::check) or [`sleep`](Self::sleep).
    ///
    /// The call blocks for a round trip, and another to the replicas. It has a connection of its own, so it delays no renewal.
    /// An instance opens such connections only when it needs them, and at most eight.
    /// If Redis is unreachable, it keeps trying for a few seconds.
    ///
    /// # Errors
    ///
    /// - [`NotLeading`](crate::election::ErrorKind::NotLeading) once the lease is gone. Leader work can pass that on with `?`.
    /// - [`Permanent`](crate::election::ErrorKind::Permanent) if the value is too large. The last checkpoint stays.
    /// - Otherwise, why Redis did not answer.
    ///
    /// Unless it is too large, the value may have been stored despite the error. It never replaces a newer one.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let store = MemoryStore::new();
    /// let first = Elector::builder(store.clone(), "relay").start()?;
    /// first.wait_for_leadership(None)?.save_checkpoint("4096")?;
    /// first.stop()?;
    ///
    /// let second = Elector::builder(store, "relay").start()?;
    /// assert_eq!(second.wait_for_leadership(None)?.checkpoint()?, Some(b"4096".to_vec()));
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn save_checkpoint(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let value = value.as_ref();
        if value.len() > MAX_CHECKPOINT_BYTES {
            return Err(Error::options(format!(
                "the checkpoint was not saved, because it has {} bytes and the limit is {MAX_CHECKPOINT_BYTES}; \
                 store the data elsewhere, and save its position",
                value.len()
            )));
        }

        let value = CheckpointValue(value.into());
        let version = self.shared.lock().checkpoint.next_version(self.token);
        let saved_at = match &self.shared.link {
            Some(link) => self.save_in_store(link, version, value.clone())?,
            None => self.check_lease().map(|()| 0)?,
        };
        self.shared
            .lock()
            .checkpoint
            .note(self.token, Some(Arc::new(Checkpoint { version, saved_at, value })));
        Ok(())
    }
}

impl Leadership {
    /// Returns the store's time.
    fn save_in_store(
        &self,
        link: &DriverLink,
        version: CheckpointVersion,
        value: CheckpointValue,
    ) -> Result<u64, Error> {
        let failed = |error| Error::saving_checkpoint(link.group.name(), error);
        match self.call_as_holder(link, JobScript::SaveCheckpoint { version, value }, failed)? {
            JobAnswer::Saved { at } => Ok(at),
            _ => unreachable!("a store answers a save with its time"),
        }
    }

    /// Notes when the last successful run of `every` started, by the store's clock.
    pub(crate) fn note_completed_period(&self, started_us: u64) {
        self.shared.lock().period = Some(started_us);
    }

    /// Calls a script that needs the lease. The time that it takes is not the job's fault, under a heartbeat or in a clean-up.
    fn call_as_holder(
        &self,
        link: &DriverLink,
        script: JobScript,
        failed: impl Fn(CallError) -> Error,
    ) -> Result<JobAnswer, Error> {
        let began_at = Instant::now();
        self.with_heartbeat(Heartbeat::call_began);
        let result = self.call_until_answered(link, script, failed);
        self.with_heartbeat(Heartbeat::call_ended);
        let mut state = self.shared.lock();
        if let Some(ended_at) = state.ended_at {
            state.time_in_calls += began_at.max(ended_at).elapsed();
        }
        result
    }

    /// Repeats the script while a passing fault is in the way, and the lease is held.
    fn call_until_answered(
        &self,
        link: &DriverLink,
        script: JobScript,
        failed: impl Fn(CallError) -> Error,
    ) -> Result<JobAnswer, Error> {
        let operation = LeaseOperation {
            id: link.id.clone(),
            ..LeaseOperation::new(&link.group, LeaseScript::Job(script))
        };
        let give_up_at = Instant::now() + RETRY_LIMIT;
        let attempt = || {
            self.wait_for_lease(give_up_at)?;
            let result =
                link.common.checkpoint_sessions.execute(&operation, CALL_LIMIT.min(self.lease_remaining()));
            // A former primary can confirm a write after a successor has read the checkpoint from the new one.
            self.wait_for_lease(give_up_at)?;

            let error = match result {
                Ok(Answer::Job(answer)) => return Ok(answer),
                Ok(_) => {
                    // The renewal restores the lease, or ends the term.
                    self.renew_now();
                    CallError::not_sent("Redis does not have this term's lease")
                }
                Err(error) => error,
            };
            Err(error.into_failure(&failed))
        };
        retry_with_pauses(BACKOFF, attempt, |pause, error| {
            if Instant::now() + pause >= give_up_at {
                return Err(error);
            }
            thread::sleep(pause.min(self.lease_remaining()));
            Ok(())
        })
    }

    /// Like [`check_lease`](Self::check_lease), but waits while the driver is restoring the lease for a clean-up.
    fn wait_for_lease(&self, until: Instant) -> Result<(), Error> {
        loop {
            let state = self.shared.lock();
            let is_own = state.last_token == Some(self.token) && state.process == process_id();
            let is_restoring = is_own && state.keeps_lease && state.lease_until.is_none();
            drop(state);

            if !is_restoring || Instant::now() >= until {
                return self.check_lease();
            }
            thread::sleep(SHORTEST_PAUSE);
        }
    }

    /// Fails unless this term holds the lease, for itself or for its clean-up.
    fn check_lease(&self) -> Result<(), Error> {
        let is_forked = self.shared.lock().process != process_id();
        if self.is_protected() && !is_forked { Ok(()) } else { Err(self.not_leading()) }
    }
}

impl SharedState {
    /// The checkpoint that the term with this token has last read or saved.
    pub(crate) fn checkpoint_of(&self, token: u64) -> Option<Arc<Checkpoint>> {
        self.lock().checkpoint.of_term(token)
    }

    /// All that this instance can put back for its latest term, which has this token.
    pub(crate) fn progress(&self, token: u64) -> Progress {
        let state = self.lock();
        Progress { token, checkpoint: state.checkpoint.latest(), period: state.period }
    }

    pub(crate) fn knows_progress(&self) -> bool {
        let state = self.lock();
        state.checkpoint.exists() || state.period.is_some()
    }

    pub(crate) fn time_in_calls_after_term(&self) -> Duration {
        self.lock().time_in_calls
    }

    pub(crate) fn has_checkpoint(&self) -> bool {
        self.lock().checkpoint.exists()
    }
}
