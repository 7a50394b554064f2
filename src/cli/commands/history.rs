//! `taskrunner history`: a group's recent terms and runs.

use std::cmp::Reverse;
use std::time::SystemTime;

use super::status::{crontab_of, why_missing};
use crate::base::text::{shell_option, span, with_prefix_flag};
use crate::base::{escape_controls, unix_us};
use crate::cli::args::ReportOptions;
use crate::cli::output::group_status::{outcome, run_json, timestamp};
use crate::cli::output::{CliError, Format, JsonObject, Layout, print_all, report};
use crate::election::{RedisStore, instance_name};
use crate::records::{GroupStatus, RunOutcome, RunRecord, TermEnd, TermRecord, history};

/// How many of a crontab's jobs a message names.
const NAMED_JOBS: usize = 20;

enum HistoryEntry {
    Term(TermRecord),
    Run(RunRecord),
}

pub(crate) fn run(options: &ReportOptions) -> Result<(), CliError> {
    let store = options.target.store()?;
    let found = history(&store, &options.target.group)?;
    let runs = found.runs.into_iter().map(HistoryEntry::Run);
    let mut entries: Vec<_> = runs.chain(found.terms.into_iter().map(HistoryEntry::Term)).collect();
    if entries.is_empty() {
        report(&why_empty(&store, &found.status));
        return Ok(());
    }
    // Tokens grow even if the clock is set back. The sort is stable, so a term's runs stay above it.
    entries.sort_by_key(|entry| Reverse(entry.token()));
    let lines = match options.format {
        Format::Json => entries.iter().map(HistoryEntry::json).collect(),
        Format::Text => {
            let rows = entries.iter().map(|entry| entry.row(found.status.now));
            let mut lines =
                Layout::of_stdout().table(["STARTED", "TYPE", "INSTANCE", "DURATION", "RESULT"], rows);
            if let Some(run) = entries.iter().find_map(HistoryEntry::with_output) {
                lines.extend([
                    String::new(),
                    format!("Output of the run that started at {}:", timestamp(run.started_at)),
                ]);
                lines.extend(run.plain_output().lines().map(|line| format!("  {}", escape_controls(line))));
            }
            lines
        }
    };
    print_all(&lines)
}

fn why_empty(store: &RedisStore, status: &GroupStatus) -> String {
    let jobs = crontab_of(store.clone(), status).map(|crontab| crontab.jobs).unwrap_or_default();
    let Some(first) = jobs.first() else {
        return if status.exists {
            "this group has no recorded terms or runs".to_owned()
        } else {
            why_missing(store, status)
        };
    };

    let mut names = Vec::from_iter(jobs.iter().take(NAMED_JOBS).map(|job| job.name.clone()));
    names.extend((jobs.len() > NAMED_JOBS).then(|| format!("and {} more", jobs.len() - NAMED_JOBS)));
    format!(
        "this group is a crontab, and each of its jobs ({}) has its own history; try `taskrunner history {}`",
        names.join(", "),
        with_prefix_flag(&shell_option("group", first.status.label()), store.lease_prefix())
    )
}

impl HistoryEntry {
    fn token(&self) -> u64 {
        match self {
            Self::Term(term) => term.token,
            Self::Run(run) => run.token,
        }
    }

    fn with_output(&self) -> Option<&RunRecord> {
        if let Self::Run(run) = self { Some(run).filter(|run| !run.output.is_empty()) } else { None }
    }

    fn json(&self) -> String {
        match self {
            Self::Run(run) => run_json(run).end(),
            Self::Term(term) => JsonObject::new("type", "term")
                .field("instance", term.instance.as_str())
                .field("token", term.token)
                .field("started_us", unix_us(term.started_at))
                .field("ended_us", term.ended_at.map(unix_us))
                .field("reason", term.end.map(TermEnd::as_str))
                .end(),
        }
    }

    fn row(&self, now: SystemTime) -> [String; 5] {
        let (kind, instance, start, end, result) = match self {
            Self::Term(term) => {
                let end = if term.end.is_none() { Some(now) } else { term.ended_at };
                let result = term.end.map_or_else(|| "leading".to_owned(), |end| end.to_string());
                ("term", &term.instance, term.started_at, end, result)
            }
            Self::Run(run) => {
                let end = if run.outcome == RunOutcome::Running { Some(now) } else { run.ended_at };
                let due = run.due.map(|due| format!(", due {}", timestamp(due))).unwrap_or_default();
                ("run", &run.instance, run.started_at, end, outcome(run) + &due)
            }
        };
        let duration = end.map_or_else(|| "-".to_owned(), |end| span(start, end));
        [timestamp(start), kind.to_owned(), instance_name(instance).to_owned(), duration, result]
    }
}
