//! Runs the command of `--notify`.

use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{mem, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError, bounded, never};

use super::invocation::Invocation;
use super::reaper::Reaper;
use super::signals::Signals;
use super::supervisor::{OnDemotion, Supervisor};
use super::term::{Holder, Term};
use crate::base::locked;
use crate::cli::output::report;
use crate::election::RunOutcome;
use crate::jobs::planner::{RunEnding, RunResult};

const NOTIFY_LIMIT: Duration = Duration::from_secs(30);
/// How long the job waits for the command. After that, both go on side by side.
const JOB_WAITS: Duration = Duration::from_secs(5);
/// Each command takes open files that the jobs need. Beyond this many, a job waits for its command to end.
const MAX_IN_BACKGROUND: usize = 8;

/// One channel for each command that its job has stopped waiting for. It disconnects when the command has ended.
static IN_BACKGROUND: Mutex<Vec<Receiver<()>>> = Mutex::new(Vec::new());

pub(crate) struct Notifier<'a> {
    /// A line for the shell. `None` without `--notify`.
    pub(crate) command: Option<&'a str>,
    /// The job's own invocation, whose environment and limits the command shares.
    pub(crate) job: &'a Invocation,
    pub(crate) reaper: &'a Arc<Reaper>,
}

impl Notifier<'_> {
    /// Starts the command, if there is one, and waits for it for up to [`JOB_WAITS`]. Its failure is only reported.
    pub(crate) fn notify(&self, term: &Term<'_>, result: &RunResult) {
        let Some(command) = self.command else { return };
        let invocation = self.invocation(command, result);
        let term =
            Term { leadership: term.leadership.clone(), holder: Holder::Nobody { ttl: invocation.ttl } };
        let reaper = Arc::clone(self.reaper);

        let (running, ended) = bounded(0);
        let spawned = thread::Builder::new().name("tr-notify".to_owned()).spawn(move || {
            supervise(&invocation, &term, &reaper);
            drop(running);
        });
        if let Err(error) = spawned {
            return report_failure(self.job, &format!("cannot start a thread: {error}"));
        }

        if ended.recv_timeout(JOB_WAITS) == Err(RecvTimeoutError::Timeout) && !move_to_background(&ended) {
            ended.recv().ok();
        }
    }

    /// The result goes into variables and standard input, so that the shell never evaluates it.
    fn invocation(&self, command: &str, result: &RunResult) -> Invocation {
        let invocation = Invocation {
            command: ["/bin/sh", "-c", command].map(Into::into).into(),
            input: Some(result.output.as_str().into()),
            timeout: Some(NOTIFY_LIMIT),
            background: self.job.background.as_ref().map(|_| Arc::default()),
            detaches_last_command: false,
            ..self.job.clone()
        };
        let status = if result.outcome == RunOutcome::Running { "hung" } else { result.outcome.as_str() };
        invocation
            .with_due(result.due)
            .with_env("TASKRUNNER_STATUS", status)
            .with_env("TASKRUNNER_DETAIL", &result.detail)
    }
}

/// Waits for the commands that their jobs have stopped waiting for. They would die with this process.
pub(crate) fn wait_for_notifications() {
    let commands = mem::take(&mut *locked(&IN_BACKGROUND));
    for ended in commands {
        ended.recv().ok();
    }
}

/// Returns whether there was room for the command.
fn move_to_background(ended: &Receiver<()>) -> bool {
    let mut commands = locked(&IN_BACKGROUND);
    commands.retain(|other| other.try_recv() == Err(TryRecvError::Empty));
    let has_room = commands.len() < MAX_IN_BACKGROUND;
    if has_room {
        commands.push(ended.clone());
    }
    has_room
}

fn supervise(invocation: &Invocation, term: &Term<'_>, reaper: &Reaper) {
    // No signal is ever sent here, so a stop does not cut the command short.
    let (_sender, signals) = Signals::relayed();
    let supervisor = Supervisor {
        reaper,
        signals: &signals,
        invocation,
        aborts: never(),
        on_demotion: OnDemotion::Continue,
    };

    let failure = match supervisor.run(term).map(|run| run.ending) {
        Ok(ending) if ending.outcome() == RunOutcome::Succeeded => return,
        Ok(RunEnding::TimedOut(limit)) => format!("it took more than {limit:?}"),
        Ok(ending) => ending.to_string(),
        Err(error) => error.to_string(),
    };
    report_failure(invocation, &failure);
}

fn report_failure(invocation: &Invocation, failure: &str) {
    report(&format!("{}the --notify command failed: {failure}", invocation.message_prefix()));
}
