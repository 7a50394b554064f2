//! Warnings about values that are valid, but select nothing or everything. They often come from an unset variable.

use std::time::{Duration, SystemTime};

use crate::cli::args::queue::{DeadCommand, DeadLetterOptions, QueueCommand};
use crate::runner::model::Cutoff::{Age, Time};

pub(super) fn review(command: &QueueCommand) {
    match command {
        QueueCommand::Retry(options) => review_names("--task", &options.task),
        QueueCommand::List(options) => {
            review_names("--task", &options.task);
            if options.search.as_ref().is_some_and(|text| text.trim().is_empty()) {
                log::warn!("--search is empty, so every task matches");
            }
        }
        QueueCommand::Show(options) => review_names("the id", [&options.id]),
        QueueCommand::Cancel(options) => review_names("the id", &options.ids),
        QueueCommand::Dead { command } => review_selection(match command {
            DeadCommand::List(options) => &options.which,
            DeadCommand::Requeue(options) | DeadCommand::Delete(options) => &options.which,
        }),
        _ => {}
    }
}

fn review_selection(which: &DeadLetterOptions) {
    review_names("--task", &which.task);
    review_names("--task-id", &which.task_ids);
    let warning = match (which.newer_than, which.older_than) {
        (Some(Age(Duration::ZERO)), _) => "--newer-than is zero, so no dead letter matches",
        (_, Some(Age(Duration::ZERO))) => "--older-than is zero, so dead letters of any age match",
        (Some(Age(newer)), Some(Age(older))) if newer <= older => {
            "--newer-than is not longer than --older-than, so no dead letter matches"
        }
        (Some(Time(newer)), Some(Time(older))) if newer > older => {
            "--newer-than is later than --older-than, so no dead letter matches"
        }
        (Some(Time(newer)), _) if newer > SystemTime::now() => {
            "--newer-than is in the future; check its UTC offset"
        }
        (_, Some(Time(older))) if older > SystemTime::now() => {
            "--older-than is in the future; check its UTC offset"
        }
        _ => return,
    };
    log::warn!("{warning}");
}

fn review_names<'a>(option: &str, names: impl IntoIterator<Item = &'a String>) {
    for name in names {
        if name.is_empty() {
            log::warn!("{option} is empty; it is not treated as a wildcard");
        } else if name.trim().trim_matches(['"', '\'']) != name {
            log::warn!(
                "{option} {name:?} starts or ends with whitespace or a quote, which is matched literally"
            );
        }
    }
}
