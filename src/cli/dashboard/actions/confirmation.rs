//! What an action would do, and to how many tasks. It changes nothing.

use std::time::Duration;

use super::{Action, dead_letter_filter, purged_state};
use crate::base::unix_us;
use crate::cli::dashboard::error::PageError;
use crate::cli::dashboard::link::Link;
use crate::cli::dashboard::problems::Tone;
use crate::cli::dashboard::search::{Search, Searches};
use crate::cli::dashboard::source::Source;
use crate::cli::dashboard::text::{counted, number};
use crate::election::instance_name;
use crate::jobs::JobControl;
use crate::records::{RunOutcome, group_status};

/// How long it may take to repeat a search that is no longer kept.
const REPEAT_LIMIT: Duration = Duration::from_secs(15);

pub(crate) struct Confirmation {
    /// The question without its question mark, and the button's label.
    pub(crate) summary: String,
    pub(crate) consequence: &'static str,
    pub(crate) tone: Tone,
    /// Where the form posts.
    pub(crate) target: Link,
    pub(crate) back: Link,
}

impl Action {
    pub(crate) fn describe(
        self,
        source: &Source,
        searches: &Searches,
        link: &Link,
    ) -> Result<Confirmation, PageError> {
        let mut target = link.clone();
        let (summary, consequence) = match self {
            Self::Requeue => (
                format!("Requeue {}", counted(select_dead_letters(source, &mut target)?, "dead letter")),
                "Each task starts again with its first attempt. Later dead letters are not affected. A coalescing task is \
                 skipped if a newer one has succeeded, unless you requeue it by itself.",
            ),
            Self::Delete => (
                format!("Delete {}", counted(select_dead_letters(source, &mut target)?, "dead letter")),
                "This cannot be undone. Later dead letters are not affected.",
            ),
            Self::Purge => {
                let state = purged_state(link)?;
                // The cutoff comes before the count, so that no uncounted task is deleted.
                let client = source.client(link.require("group")?, link.require("queue")?)?;
                let cutoff = client.inspector().purge_cutoff(client.queue_name())?;
                let count = source.queue(link)?.count(state);
                // A purge has no filter, so the page must not show one.
                target = link.to(&link.page).with("state", state).with("count", count).with("cutoff", cutoff);
                (format!("Delete all {state} tasks ({} now)", number(count)), "This cannot be undone.")
            }
            Self::Cancel => (
                "Cancel 1 task".to_owned(),
                "A queued task is deleted, and a running one is asked to stop. This cannot be undone.",
            ),
            Self::RetryMatches | Self::CancelMatches => {
                if self.matches(searches, link).is_err() {
                    target = repeat_search(source, searches, link)?;
                }
                let (tasks, is_partial) = self.matches(searches, &target)?;
                let first = if is_partial { "the first " } else { "" };
                let tasks = format!("{first}{}", counted(tasks.len(), "task"));
                match self {
                    Self::RetryMatches => {
                        (format!("Retry {tasks}"), "The failing tasks that the search found run now.")
                    }
                    _ => (
                        format!("Cancel {tasks}"),
                        "The tasks that the search found are deleted, or asked to stop if they are running. Dead letters \
                         and later tasks are not affected. This cannot be undone.",
                    ),
                }
            }
            Self::Resign => {
                let status = group_status(source.store(), link.require("group")?)?;
                let leader = status
                    .lease
                    .leader
                    .ok_or_else(|| PageError::not_found("No leader", "Nobody leads this group now."))?;
                target = link.with("leader", &leader.id).with("token", leader.token.unwrap_or_default());
                let consequence = if status.standbys.is_empty() {
                    "Its leader work or command is stopped. No standby is known, so the group may have no leader until this \
                     instance returns."
                } else {
                    "Its leader work or command is stopped, and another instance can take over."
                };
                (format!("Ask {} to resign", instance_name(&leader.id)), consequence)
            }
            Self::Job(JobControl::Abort) => {
                let idle = || PageError::not_found("No run to abort", "The job is not running now.");
                let status = group_status(source.store(), link.require("group")?)?;
                let run =
                    status.last_run.filter(|run| run.outcome == RunOutcome::Running).ok_or_else(idle)?;
                target = link.with("run", unix_us(run.started_at));
                let consequence = if status.job.is_run_requested {
                    "The command is stopped, and its run counts as failed. Another run has been requested, and starts next."
                } else {
                    "The command is stopped. Its run counts as failed, and is not retried."
                };
                ("Abort this run".to_owned(), consequence)
            }
            _ => return Err(PageError::invalid("Use the button for this action. Nothing was changed.")),
        };
        let tone =
            if matches!(self, Self::Requeue | Self::RetryMatches) { Tone::Active } else { Tone::Critical };
        Ok(Confirmation { summary, consequence, tone, target, back: self.origin(link) })
    }
}

/// Returns the link with the new search.
fn repeat_search(source: &Source, searches: &Searches, link: &Link) -> Result<Link, PageError> {
    let mut search = Search::new(source, link)?;
    search.advance(source, REPEAT_LIMIT)?;
    if !search.is_finished() {
        return Err(PageError::not_found("This search has expired", "Search again."));
    }
    if search.selection(false).is_empty() {
        return Err(PageError::not_found(
            "No task matches any more",
            "Those that the search found have ended.",
        ));
    }
    let link = search.name_in(link);
    searches.keep(search);
    Ok(link)
}

/// Counts the dead letters that a link selects, and limits the link to them.
fn select_dead_letters(source: &Source, link: &mut Link) -> Result<u64, PageError> {
    let queue = source.queue(link)?;
    let none = || PageError::not_found("No dead letters", "They have already been requeued or deleted.");
    let busy = || {
        PageError::new("503 Service Unavailable", "Still counting", "There are many dead letters to read.")
    };
    let mut known = None;
    if link.get("letter").is_none() {
        let dead = source.dead_letters(&queue)?;
        if !dead.is_complete {
            return Err(busy());
        }
        known = dead.count(link.get("task"), link.get("pattern"));
        *link = link.with("up_to", dead.newest_id.ok_or_else(none)?);
    }
    let filter = dead_letter_filter(link)?;
    let count = match known {
        Some(count) => count,
        None => {
            let _counting = source.counting.try_lock().map_err(|_| busy())?;
            queue.client.count_dead_letters(&filter)?.values().sum()
        }
    };
    if count == 0 { Err(none()) } else { Ok(count) }
}
