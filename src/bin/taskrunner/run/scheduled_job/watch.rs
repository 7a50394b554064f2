//! Follows a job's record while its command runs.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select};
use taskrunner::cli::{EndedRun, JobChange};
use taskrunner::election::{GroupStatus, RunOutcome, RunRecord};

use super::ScheduledJob;
use crate::run::background::Background;
use crate::run::exit::Ending;
use crate::run::planner::{POLL_INTERVAL, RunResult};

/// A success is recorded after this long, even if its background processes go on.
const RECORD_AFTER: Duration = Duration::from_secs(5);

/// Full while a run reads its record. All jobs share one connection, and a start must not queue behind every run's poll.
static TURN: LazyLock<(Sender<()>, Receiver<()>)> = LazyLock::new(|| bounded(1));

pub(super) struct ActiveRun<'a> {
    pub(super) record: &'a RunRecord,
    /// The start in the record, by this machine's clock.
    pub(super) start: Duration,
    pub(super) background: Option<&'a Background>,
}

impl ActiveRun<'_> {
    /// When the shell succeeded, if it has left processes behind.
    pub(super) fn succeeded_at(&self) -> Option<SystemTime> {
        let exit = self.background?.exit.get().filter(|exit| exit.status.success())?;
        Some(self.record.started_at + (exit.at - self.start))
    }

    /// The job's last success before this run, if this run was recorded as a success while it lasted.
    pub(super) fn earlier_success(&self) -> Option<Option<SystemTime>> {
        self.background?.earlier_success.get().copied()
    }

    /// A failure whose notification must not wait for the run's other background processes. Their output is not known yet.
    fn take_early_failure(&self) -> Option<RunResult> {
        let status = self.background?.take_failure_after(POLL_INTERVAL)?;
        let detail = Ending::DetachedFailed(status).to_string();
        Some(RunResult { due: self.record.due, outcome: RunOutcome::Failed, detail, output: String::new() })
    }
}

impl ScheduledJob {
    /// Returns when `ended` disconnects, or after it has passed on an abort.
    pub(super) fn watch(
        &mut self,
        run: &ActiveRun<'_>,
        ended: &Receiver<()>,
        abort: &Sender<()>,
        notify: impl Fn(&RunResult),
    ) {
        while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if let Some(failure) = run.take_early_failure() {
                notify(&failure);
            }
            select! {
                send(TURN.0, ()) -> _ => {}
                recv(ended) -> _ => return,
            }
            let status = self.log.status();
            TURN.1.try_recv().ok();
            let Ok(status) = status else { continue };
            if status.job.is_abort_requested {
                abort.send(()).ok();
                return;
            }
            self.planner.shell_succeeded(run.succeeded_at());
            if let Ok(record) = self.with_history(&status)
                && let Ok(hung) = self.decide(|planner| planner.watch(&record))
            {
                hung.iter().for_each(&notify);
                self.follow_background(run, &status);
            }
        }
    }

    fn follow_background(&self, run: &ActiveRun<'_>, status: &GroupStatus) {
        let Some((background, at)) = run.background.zip(run.succeeded_at()) else { return };
        if status.job.is_run_requested {
            background.make_way_now();
        }
        if status.now >= at + RECORD_AFTER
            && background.detached_failure.get().is_none()
            && status.last_run.iter().any(|it| it.outcome == RunOutcome::Running)
        {
            let (outcome, detail) = (RunOutcome::Succeeded, RunRecord::IN_BACKGROUND);
            let ended = Some(EndedRun { run: run.record, outcome, detail, output: "", at: Some(at) });
            background.earlier_success.get_or_init(|| status.last_success);
            // The next poll tries again.
            self.log.change(run.record.token, &JobChange { ended, ..JobChange::default() }).ok();
        }
    }
}
