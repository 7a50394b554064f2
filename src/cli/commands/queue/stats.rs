//! `taskrunner queue stats`: one queue in detail, followed by a summary of every queue.

use std::collections::BTreeMap;

use super::console::Console;
use super::summary::Summary;
use super::target::{Target, read_error};
use super::text::time_text;
use super::{legacy, limits};
use crate::base::text::counted;
use crate::base::{micros, millis, unix_us};
use crate::cli::args::queue::{QueueOptions, StatsOptions};
use crate::cli::output::{CliError, Format, JsonObject, Layout};
use crate::runner::Stats;

pub(super) fn run(options: &StatsOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    let found = target.client.stats().map_err(read_error)?;
    let decided = target.client.decided_workers(&found);
    let left = target.client.legacy_queue();
    // A user who may read only this queue still gets its figures.
    let summary = Summary::read(&target, options.stuck_after, console)
        .inspect_err(|error| console.note(&format!("cannot list the group's queues: {error}")))
        .ok();
    if options.target.format == Format::Json {
        console.print([json(&options.target, &found)
            .field("decided_workers", decided)
            .field("legacy", legacy::json(&left))
            .field("queues", summary.as_ref().map(Summary::queues_json))
            .field("problems", summary.as_ref().map(Summary::problems_json))
            .end()])?;
    } else {
        console.print(text(&options.target, &found, decided))?;
        console.print(summary.iter().flat_map(Summary::text))?;
        console
            .print(legacy::notice(&left).iter().flat_map(|line| Layout::of_stdout().paragraph("", line)))?;
    }
    if let Some(reason) = target.why_missing(&found) {
        console.note(&reason);
    }
    Ok(())
}

fn json(options: &QueueOptions, found: &Stats) -> JsonObject {
    let leader = found.leader.as_ref().map(|leader| leader.id.as_str());
    let token = found.leader.as_ref().and_then(|leader| leader.token);
    let timings = found
        .timings
        .iter()
        .map(|(task, timing)| (task, JsonObject::new("count", timing.count).field("sum_ms", timing.sum_ms)));
    JsonObject::new("group", options.target.group.as_str())
        .field("stream", stream(options))
        .field("queue", found.queue.as_str())
        .field("has_group", found.has_group)
        .field("length", found.length)
        .field("length_is_estimate", found.length_is_estimate)
        .field("pending", found.pending)
        .field("failing", found.failing)
        .field("limited", found.limited)
        .field("outbox", found.outbox)
        .field("limits", Vec::from_iter(found.limits.iter().map(limits::json)))
        .field("oldest_ms", found.oldest.map(millis))
        .field("delayed", found.delayed)
        .field("next_due_us", found.next_due.map(unix_us))
        .field("dead", found.dead_letters)
        .field("instances", found.instances)
        .field("workers", found.workers)
        .field("leader", leader)
        .field("token", token)
        .field("average_us", micros(found.average))
        .field("predicted_wait_ms", millis(found.predicted_wait))
        .field("timings", BTreeMap::from_iter(timings))
}

fn text(options: &QueueOptions, found: &Stats, decided: Option<u32>) -> Vec<String> {
    let group = &options.target.group;
    let leader = match found.leader.as_ref().map(|leader| (&leader.id, leader.token)) {
        None => "nobody".to_owned(),
        Some((id, None)) => format!("{id}, without a token"),
        Some((id, Some(token))) => format!("{id}, token {token}"),
    };
    let wait = match (found.is_paused, found.queue_workers) {
        (true, _) => "unbounded (paused)".to_owned(),
        (_, 0) => "unbounded (no workers)".to_owned(),
        _ => format!("{} ms", millis(found.predicted_wait)),
    };
    let (group, dead) = match found.has_group {
        true => (group.clone(), found.dead_letters.to_string()),
        false => (
            format!("{group}, which has run no tasks of this queue yet"),
            format!(
                "{}{}",
                found.dead_letters,
                if found.dead_letters > 0 && !options.is_default_queue() { ", of other groups" } else { "" }
            ),
        ),
    };
    let mut fields = vec![
        ("group", group),
        ("stream", stream(options)),
        ("length", format!("{}{}", if found.length_is_estimate { "about " } else { "" }, found.length)),
        ("pending", found.pending.to_string()),
        ("failing", found.failing.to_string()),
        ("oldest", found.oldest.map_or_else(|| "none".to_owned(), |age| format!("{} ms ago", millis(age)))),
        ("delayed", found.delayed.to_string()),
        ("next due", time_text(found.next_due, found.delayed > 0)),
        ("dead", dead),
        ("instances", found.instances.to_string()),
        ("workers", found.workers.to_string()),
        ("leader", leader),
        ("average", format!("{:.3} ms", found.average.as_secs_f64() * 1e3)),
        ("predicted wait", wait),
    ];
    let timings = found.timings.iter().map(|(task, timing)| {
        let average = timing.average().as_secs_f64() * 1e3;
        ("task", format!("{task}: {}, {average:.3} ms on average", counted(timing.count, "time")))
    });
    if let Some(workers) = decided {
        let capacity = match found.load.largest_pool_below(workers) {
            Some(pool) => {
                format!("{pool} per instance (the leader asks for {workers}, if max_workers allows)")
            }
            None => format!("{} per instance, as the leader has decided", counted(workers, "worker")),
        };
        fields.push(("capacity", capacity));
    }
    fields.extend((found.outbox > 0).then(|| ("outbox", found.outbox.to_string())));
    fields.extend(timings);
    fields.extend(found.limits.iter().map(|limit| ("limit", limits::text(limit))));
    Layout::of_stdout().fields(14, &fields)
}

fn stream(options: &QueueOptions) -> String {
    format!("{}:{}", options.prefix(), options.queue())
}
