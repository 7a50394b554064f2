//! Follows a job's record while its command runs, to notice an abort, a hang, or a shell that has left processes behind.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select};

use super::ScheduledJob;
use crate::base::Instant;
use crate::cli::process::Background;
use crate::jobs::planner::{DueRun, POLL_INTERVAL, RunEnding, RunResult};
use crate::jobs::run_log::{EndedRun, JobChange};
use crate::records::{GroupStatus, RunOutcome, RunRecord};

/// A success is recorded after this long, even if its background processes go on.
const RECORD_AFTER: Duration = Duration::from_secs(5);

/// Full while a run reads its record. All jobs share one connection, and a start must not queue behind every run's poll.
static TURN: LazyLock<(Sender<()>, Receiver<()>)> = LazyLock::new(|| bounded(1));

/// A run whose start is recorded.
pub(super) struct ActiveRun<'a> {
    /// `None` for a run that an operator has requested.
    pub(super) planned: Option<DueRun>,
    pub(super) record: &'a RunRecord,
    /// The start in the record, by this machine's clock.
    pub(super) start: Instant,
    pub(super) background: Option<&'a Background>,
}

impl ActiveRun<'_> {
    /// When the shell succeeded, by the Redis server's clock. `None` unless it has succeeded and left processes behind.
    pub(super) fn succeeded_at(&self) -> Option<SystemTime> {
        let exit = self.background?.exit.get().filter(|exit| exit.status.success())?;
        Some(self.record.started_at + exit.at.saturating_duration_since(self.start))
    }

    /// The job's last success before this run, if this run was recorded as a success while it lasted.
    ///
    /// `Some(None)` means that the job had never succeeded.
    pub(super) fn earlier_success(&self) -> Option<Option<SystemTime>> {
        self.background?.earlier_success.get().copied()
    }

    /// Returns, once, the failure of the command before the line's final `&`, if other processes keep the run going.
    ///
    /// Its notification must not wait for them, so it has no output.
    fn take_early_failure(&self) -> Option<RunResult> {
        let status = self.background?.take_failure_after(POLL_INTERVAL)?;
        let detail = RunEnding::DetachedFailed(status).to_string();
        Some(RunResult { due: self.record.due, outcome: RunOutcome::Failed, detail, output: String::new() })
    }
}

impl ScheduledJob {
    /// Polls the job's record until `ended` disconnects, or until it has passed on an operator's abort.
    ///
    /// Calls `notify` if the run hangs, or has an [early failure](ActiveRun::take_early_failure).
    pub(super) fn watch(
        &mut self,
        run: &ActiveRun<'_>,
        ended: &Receiver<()>,
        abort: &Sender<()>,
        notify: impl Fn(&RunResult),
    ) {
        let (take_turn, end_turn) = &*TURN;
        while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if let Some(failure) = run.take_early_failure() {
                notify(&failure);
            }

            // `TURN` is a lock, built from a channel so that the end of the run can interrupt the wait for it.
            select! {
                send(take_turn, ()) -> _ => {}
                recv(ended) -> _ => return,
            }
            let status = self.log.status();
            end_turn.try_recv().ok();

            // The run does not depend on these polls, so after any error the next one simply tries again.
            let Ok(status) = status else { continue };
            if status.job.is_abort_requested {
                // The send fails if the command has just ended.
                abort.send(()).ok();
                return;
            }

            self.planner.shell_succeeded(run.succeeded_at());
            let Ok(history) = self.history_for(&status) else { continue };
            let Ok(hang) = self.decide(|planner| planner.watch(&status, &history)) else { continue };
            if let Some(hang) = &hang {
                notify(hang);
            }
            self.follow_background(run, &status);
        }
    }

    /// Once the shell has succeeded and only its background processes are left, records that success after
    /// [`RECORD_AFTER`]. If an operator requests another run, it has those processes stopped.
    fn follow_background(&self, run: &ActiveRun<'_>, status: &GroupStatus) {
        let Some(background) = run.background else { return };
        let Some(succeeded_at) = run.succeeded_at() else { return };

        if status.job.is_run_requested {
            background.make_way_now();
        }

        let is_listed_as_running =
            status.last_run.as_ref().is_some_and(|it| it.outcome == RunOutcome::Running);
        if is_listed_as_running
            && status.now >= succeeded_at + RECORD_AFTER
            && background.detached_failure.get().is_none()
        {
            // Kept to take this success back if the background processes fail or have to be stopped.
            background.earlier_success.get_or_init(|| status.last_success);
            let ended = EndedRun {
                run: run.record,
                outcome: RunOutcome::Succeeded,
                detail: RunRecord::IN_BACKGROUND,
                output: "",
                at: Some(succeeded_at),
            };
            let change = JobChange { ended: Some(ended), ..JobChange::default() };
            // After an error, the next poll tries again.
            if self.log.change(run.record.token, &change).is_ok() {
                self.log_early_success(run);
            }
        }
    }
}
