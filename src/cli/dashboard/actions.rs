//! Everything that changes Redis. A GET of an action's address asks for confirmation, and a POST performs it.

mod confirmation;

use crate::election::resign_term;
use crate::jobs::{JobControl, abort_run, control_job};
use crate::runner::{Cancellation, Client, DeadLetterFilter, Error, TaskState};

pub(crate) use self::confirmation::Confirmation;
use super::error::PageError;
use super::link::Link;
use super::pages::Notice;
use super::search::Searches;
use super::source::Source;
use super::text::counted;
use crate::base::from_unix_us;
use crate::cli::output::group_status::control_outcome;
use crate::election::instance_name;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Requeue,
    Delete,
    Retry,
    RetryAll,
    RetryMatches,
    Cancel,
    CancelMatches,
    Purge,
    Pause,
    Resume,
    RunSchedule,
    PauseSchedule,
    ResumeSchedule,
    Resign,
    Job(JobControl),
}

impl Action {
    pub(crate) fn named(page: &str) -> Option<Self> {
        Some(match page {
            "requeue" => Self::Requeue,
            "delete" => Self::Delete,
            "retry" => Self::Retry,
            "retry-all" => Self::RetryAll,
            "retry-matches" => Self::RetryMatches,
            "cancel" => Self::Cancel,
            "cancel-matches" => Self::CancelMatches,
            "purge" => Self::Purge,
            "pause" => Self::Pause,
            "resume" => Self::Resume,
            "run-schedule" => Self::RunSchedule,
            "pause-schedule" => Self::PauseSchedule,
            "resume-schedule" => Self::ResumeSchedule,
            "resign" => Self::Resign,
            "run-job" => Self::Job(JobControl::RunNow),
            "pause-job" => Self::Job(JobControl::Pause),
            "resume-job" => Self::Job(JobControl::Resume),
            "abort-job" => Self::Job(JobControl::Abort),
            _ => return None,
        })
    }

    /// The page to return to.
    pub(crate) fn origin(self, link: &Link) -> Link {
        link.back().unwrap_or_else(|| match (self, link.get("state")) {
            (Self::Resign | Self::Job(_), _) => link.to("election"),
            (_, Some(state)) => link.to("tasks").with("state", state),
            (Self::Requeue | Self::Delete, None) => link.to("dead"),
            (_, None) => link.to("queue"),
        })
    }

    pub(crate) fn perform(
        self,
        source: &Source,
        searches: &Searches,
        link: &Link,
    ) -> Result<Notice, PageError> {
        let client = || source.queue(link).map(|queue| queue.client);
        Ok(match self {
            Self::Requeue => {
                let requeued = client()?.requeue(&dead_letter_filter(link)?)?;
                let notice = Notice::count("Requeued", requeued.tasks, "dead letter");
                let reasons = [
                    (requeued.duplicates.len(), "whose unique key another task holds"),
                    (requeued.superseded.len(), "whose coalescing key has had a newer success"),
                ];
                let kept = reasons.iter().filter(|(count, _)| *count > 0);
                let kept = String::from_iter(kept.map(|(count, why)| format!(" Kept {count} {why}.")));
                if kept.is_empty() {
                    explained(notice, requeued.tasks)
                } else {
                    Notice::warning(notice.text + &kept)
                }
            }
            Self::Delete => {
                let deleted = client()?.delete_dead_letters(&dead_letter_filter(link)?)?;
                explained(Notice::count("Deleted", deleted, "dead letter"), deleted)
            }
            Self::Retry => match client()?.retry_task(link.require("id")?)? {
                true => Notice::done("Retrying 1 task."),
                false => Notice::warning("The task is no longer waiting for a retry."),
            },
            Self::RetryAll => Notice::count("Retrying", client()?.retry_now(link.get("task"))?, "task"),
            Self::Cancel => match client()?.cancel(link.require("id")?)? {
                Cancellation::Removed => Notice::done("Cancelled the task."),
                Cancellation::Requested => {
                    Notice::done("Asked the running task to stop. It will not be retried.")
                }
                Cancellation::NotFound => Notice::warning("The task had already ended."),
            },
            Self::RetryMatches => {
                let retried = for_each(self.matches(searches, link)?.0, |client, id| client.retry_task(id))?;
                Notice::count("Retrying", retried, "task")
            }
            Self::CancelMatches => {
                let cancel = |client: &Client, id: &str| Ok(client.cancel(id)? != Cancellation::NotFound);
                let cancelled = for_each(self.matches(searches, link)?.0, cancel)?;
                Notice::count("Cancelled", cancelled, "task")
            }
            Self::Purge => purge_confirmed_tasks(source, link)?,
            Self::Pause => {
                client()?.inspector().pause(link.require("queue")?)?;
                Notice::done("Paused the queue. Running tasks will finish.")
            }
            Self::Resume => {
                client()?.inspector().resume(link.require("queue")?)?;
                Notice::done("Resumed the queue.")
            }
            Self::RunSchedule => Notice::done(format!(
                "Dispatched task {}.",
                client()?.run_schedule(link.require("schedule")?)?
            )),
            Self::PauseSchedule => {
                client()?.pause_schedule(link.require("schedule")?)?;
                Notice::done("Paused the schedule.")
            }
            Self::ResumeSchedule => {
                client()?.resume_schedule(link.require("schedule")?)?;
                Notice::done("Resumed the schedule.")
            }
            Self::Resign => resign_confirmed_leader(source, link)?,
            Self::Job(JobControl::Abort) => abort_confirmed_run(source, link)?,
            Self::Job(control) => {
                let has_changed = control_job(source.store(), link.require("group")?, control)?;
                let text = super::text::capitalized(control_outcome(control, has_changed)) + ".";
                if has_changed { Notice::done(text) } else { Notice::warning(text) }
            }
        })
    }

    /// The tasks that a finished search has found for this action, and whether it has found more.
    fn matches(self, searches: &Searches, link: &Link) -> Result<(Vec<(Client, String)>, bool), PageError> {
        let found = searches.with(link, |search| {
            search
                .is_finished()
                .then(|| (search.selection(self == Self::RetryMatches), search.is_selection_partial()))
        });
        found.ok_or_else(|| PageError::not_found("This search has expired", "Search again."))
    }
}

/// Says why an action has found no dead letter, as on a page that is out of date.
fn explained(notice: Notice, found: u64) -> Notice {
    if found > 0 {
        notice
    } else {
        Notice::warning(notice.text + " The selection had already been requeued or deleted.")
    }
}

/// Returns how many tasks the action has found. An error says how far it got.
fn for_each(
    tasks: Vec<(Client, String)>,
    action: impl Fn(&Client, &str) -> Result<bool, Error>,
) -> Result<u64, PageError> {
    tasks.iter().try_fold(0, |done, (client, id)| {
        action(client, id).map(|is_found| done + u64::from(is_found)).map_err(|error| {
            let error = PageError::from(error);
            PageError { detail: format!("{} (after {})", error.detail, counted(done, "task")), ..error }
        })
    })
}

/// Spares the tasks that have arrived since the confirmation was shown. Where it cannot, it is refused if the count has grown.
fn purge_confirmed_tasks(source: &Source, link: &Link) -> Result<Notice, PageError> {
    let confirmed: u64 = link.require("count")?.parse().map_err(PageError::invalid)?;
    let (state, queue) = (purged_state(link)?, source.queue(link)?);
    let cutoff: u64 = link.require("cutoff")?.parse().map_err(PageError::invalid)?;
    if !state.has_arrival_times() && queue.count(state) > confirmed {
        let now = counted(queue.count(state), "task");
        return Ok(Notice::warning(format!(
            "Nothing was deleted: the count has grown to {now}. Confirm again."
        )));
    }
    let purged =
        queue.client.inspector().purge_and_report(&queue.stats.queue, &[state], Some(cutoff), drop)?;
    let deleted = counted(purged.deleted, "task");
    if let Some(gap) = purged.gap() {
        return Ok(Notice::warning(format!("Deleted {deleted}. The purge is incomplete: {gap}.")));
    }
    Ok(Notice::done(match queue.client.stats().map(|stats| stats.running) {
        Ok(running @ 1..) if state == TaskState::Waiting => {
            format!("Deleted {deleted}. Instances still hold {running}.")
        }
        _ => format!("Deleted {deleted}."),
    }))
}

fn resign_confirmed_leader(source: &Source, link: &Link) -> Result<Notice, PageError> {
    let token = link.require("token")?.parse().map_err(PageError::invalid)?;
    Ok(match resign_term(source.store(), link.require("group")?, token)? {
        Some(leader) => {
            Notice::done(format!("Asked {} to resign at its next renewal.", instance_name(&leader.id)))
        }
        None => Notice::warning("That term has already ended, so nothing was changed."),
    })
}

fn abort_confirmed_run(source: &Source, link: &Link) -> Result<Notice, PageError> {
    let started_at = link.require("run")?.parse().ok().and_then(from_unix_us);
    let started_at = started_at.ok_or_else(|| PageError::invalid("The parameter “run” is no time."))?;
    Ok(match abort_run(source.store(), link.require("group")?, started_at)? {
        true => Notice::done("Asked the run to stop."),
        false => Notice::warning("That run has already ended, so nothing was changed."),
    })
}

/// Selects one dead letter, or the matching ones up to the newest that the confirmation counted.
fn dead_letter_filter(link: &Link) -> Result<DeadLetterFilter, PageError> {
    if let Some(id) = link.get("letter") {
        return Ok(DeadLetterFilter::ids([id]).own_group());
    }
    if link.get("id").is_some() {
        return Err(PageError::invalid("A task id does not select a dead letter."));
    }
    let filter = DeadLetterFilter::all().own_group().up_to(link.require("up_to")?);
    match (link.get("task"), link.get("pattern")) {
        (Some(task), Some(pattern)) => Ok(filter.cause(task, pattern)),
        (Some(task), None) => Ok(filter.task(task)),
        (None, Some(_)) => Err(PageError::invalid("An error pattern needs a task name.")),
        (None, None) => Ok(filter),
    }
}

fn purged_state(link: &Link) -> Result<TaskState, PageError> {
    let state = link.require("state")?.parse().ok().filter(|state| TaskState::QUEUED.contains(state));
    state.ok_or_else(|| PageError::invalid("Only tasks that have yet to run can be purged."))
}
