//! The thread that a crontab's job has while its command or its notification runs.

use std::io;
use std::sync::Arc;

use crossbeam_channel::{Sender, bounded};

use super::scheduled_job::ScheduledJob;
use crate::base::named_thread;
use crate::cli::output::CliError;
use crate::cli::process::{EarlyExit, Executor, Invocation, Reaper, Signals, Term};
use crate::election::Leadership;
use crate::jobs::planner::Work;

/// What other threads tell the main thread.
pub(super) enum JobEvent {
    /// This machine has won a job's lease.
    Promoted { name: String, leadership: Leadership },
    /// A job's thread has done its work, and returns the job.
    WorkEnded {
        name: String,
        job: Box<ScheduledJob>,
        /// Why the command could not be started or cleaned up, if that has failed.
        supervision_error: Option<String>,
    },
}

/// Everything that the thread needs, except the job itself.
pub(super) struct JobThread {
    pub(super) name: String,
    pub(super) work: Work,
    pub(super) term: Term<'static>,
    pub(super) invocation: Invocation,
    /// The shell command of `--notify`.
    pub(super) notify: Option<String>,
    pub(super) reaper: Arc<Reaper>,
    pub(super) events: Sender<JobEvent>,
}

/// The channels to a thread that has started.
pub(super) struct ThreadChannels {
    /// The thread waits for its job here. A job that was part of the closure would be lost if the spawn failed.
    pub(super) job: Sender<Box<ScheduledJob>>,
    pub(super) signals: Sender<i32>,
}

impl JobThread {
    pub(super) fn spawn(self) -> io::Result<ThreadChannels> {
        let (job_sender, job_receiver) = bounded(1);
        let (signal_sender, signals) = Signals::relayed();
        named_thread("tr-job").spawn(move || {
            if let Ok(job) = job_receiver.recv() {
                self.run(job, &signals);
            }
        })?;
        Ok(ThreadChannels { job: job_sender, signals: signal_sender })
    }

    fn run(self, mut job: Box<ScheduledJob>, signals: &Signals) {
        let executor =
            Executor::new(&self.invocation, self.notify.as_deref(), &self.reaper, signals, job.log.clone());
        let performed = job.perform(self.work, &self.term, &executor);
        // From here on, the lease can be released.
        drop(self.term);

        let supervision_error = match performed {
            Err(EarlyExit::Error(CliError::Runtime(error))) => Some(error),
            // The other early exit is a stop signal, which the main thread has sent.
            _ => None,
        };
        // The main thread may have stopped listening.
        self.events.send(JobEvent::WorkEnded { name: self.name, job, supervision_error }).ok();
    }
}
