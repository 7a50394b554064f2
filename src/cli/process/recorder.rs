//! Records the runs of a command without a schedule. Such a command does not wait for Redis, so its record may have to catch up.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};

use super::signals::Signals;
use crate::base::{Backoff, Instant, named_thread};
use crate::cli::output::{RUNS_TARGET, report_repeated};
use crate::election::{Error, ErrorKind, Leadership};
use crate::jobs::RunLog;
use crate::jobs::planner::RunResult;
use crate::jobs::run_log::{EndedRun, JobChange};
use crate::lua::constants::RING_SIZE;
use crate::records::RunRecord;

const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(5));
/// How long the last result of a term may delay the exit or the handover.
const FINISH_LIMIT: Duration = Duration::from_secs(10);
const FINISH_PAUSE: Duration = Duration::from_millis(200);

/// Writes the runs of one term, in order. Dropping it reports a result that it could not write.
pub(crate) struct RunRecorder {
    log: RunLog,
    leadership: Leadership,
    /// The runs whose end is not recorded, the oldest first.
    open: VecDeque<OpenRun>,
    /// Why the record is behind. `None` if it is up to date.
    error: Option<Error>,
}

struct OpenRun {
    began: Instant,
    /// `None` until its start is recorded.
    record: Option<RunRecord>,
    end: Option<(Instant, RunResult)>,
}

impl RunRecorder {
    pub(crate) fn new(log: &RunLog, leadership: &Leadership) -> Self {
        log.fall_back_on(leadership);
        Self { log: log.clone(), leadership: leadership.clone(), open: VecDeque::new(), error: None }
    }

    /// Records a start, and calls `run`. If the write fails, another thread retries it meanwhile.
    pub(super) fn start<T>(&mut self, run: impl FnOnce() -> T) -> T {
        if self.open.len() > RING_SIZE as usize {
            // The history has no room for it. The oldest run stays, since its start may be recorded.
            self.open.remove(1);
        }
        self.open.push_back(OpenRun { began: Instant::now(), record: None, end: None });
        self.error = self.catch_up().err();
        if let Some(latest) = self.open.back_mut() {
            // The write may have taken seconds, which are not part of the run.
            latest.began = Instant::now();
        }

        let Some(error) = &self.error else { return run() };
        let what = "the history does not show this run yet";
        report_repeated(what, &format!("{what}: {error}"));
        self.retry_during(run)
    }

    /// Records the end of the latest run. If the write fails, the next start or [`finish`](Self::finish) retries it.
    pub(super) fn end(&mut self, at: Instant, result: &RunResult) {
        if let Some(run) = self.open.back_mut() {
            run.end = Some((at, result.clone()));
        }
        // Without the lease, Redis is unreachable or would refuse. Readers then see an abandoned run.
        if !self.leadership.lease_remaining().is_zero() {
            self.error = self.catch_up().err();
        }
    }

    /// Waits out a short outage, since no later term can record these runs. A stop signal or the term's end ends the wait.
    pub(crate) fn finish(mut self, signals: &Signals) {
        let give_up_at = Instant::now() + FINISH_LIMIT;
        while let Some(error) = &self.error
            && matches!(error.kind(), ErrorKind::Transient | ErrorKind::WrongNode)
            && Instant::now() < give_up_at
            && self.leadership.is_valid()
            && signals.stop_within(FINISH_PAUSE).is_none()
        {
            log::debug!(target: RUNS_TARGET, "trying again to record the result: {error}");
            self.error = self.catch_up().err();
        }
    }

    fn retry_during<T>(&mut self, run: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            // Dropped when this closure returns, which ends the retries before the scope waits for them.
            let (_running, ended) = bounded::<()>(0);
            let retry = move || {
                for pause in (0..u32::MAX).map(|failures| RETRY_BACKOFF.nth(failures)) {
                    if self.error.is_none() || ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                        return;
                    }
                    self.error = self.catch_up().err();
                }
            };
            // If the system refuses a thread, the end of the run makes the next attempt.
            named_thread("tr-record").spawn_scoped(scope, retry).ok();
            run()
        })
    }

    /// Writes each start and end that is missing. Late ones get the times at which they happened.
    fn catch_up(&mut self) -> Result<(), Error> {
        let is_late = self.error.is_some();
        while let Some(run) = self.open.front_mut() {
            let record = match run.record.take() {
                Some(record) => record,
                None => self.log.start_since(&self.leadership, None, is_late.then_some(run.began))?,
            };
            let record = &*run.record.insert(record);
            let Some((ended, result)) = &run.end else { break };

            let at = is_late.then(|| record.started_at + ended.saturating_duration_since(run.began));
            let ended = Some(EndedRun { at, ..ended_run(record, result) });
            self.log.change(record.token, &JobChange { ended, ..JobChange::default() })?;
            self.open.pop_front();
        }
        Ok(())
    }
}

impl Drop for RunRecorder {
    fn drop(&mut self) {
        if let Some(error) = &self.error {
            report_unrecorded(error);
        }
    }
}

/// A result as the run log takes it.
pub(crate) fn ended_run<'a>(run: &'a RunRecord, result: &'a RunResult) -> EndedRun<'a> {
    EndedRun { run, outcome: result.outcome, detail: &result.detail, output: &result.output, at: None }
}

pub(super) fn report_unrecorded(error: &Error) {
    let what = "the history will not show this run's result";
    report_repeated(what, &format!("{what}: {error}"));
}
