//! A sharded group: its shards by instance. A crontab has the same route, and its own page.

use std::collections::BTreeMap;

use askama::Template;

use super::{Frame, PageResult, render};
use crate::cli::dashboard::error::PageError;
use crate::cli::dashboard::problems::{self, ProblemRow, Tone};
use crate::cli::dashboard::source::Source;
use crate::cli::dashboard::text;
use crate::cli::output::crontab::CrontabView;
use crate::cli::output::group_status::describe_checkpoints;
use crate::records::shard_checkpoints;

#[derive(Template)]
#[template(path = "shards.html", config = "src/cli/dashboard/askama.toml")]
struct ShardsPage<'a> {
    frame: &'a Frame,
    name: &'a str,
    problems: Vec<ProblemRow>,
    wait: Option<String>,
    /// By instance id. The unheld shards are under `None`.
    holders: BTreeMap<Option<&'a str>, HolderRow<'a>>,
    /// The shards that have a checkpoint, each with its size and age.
    checkpoints: Vec<(&'a str, String)>,
}

struct HolderRow<'a> {
    tone: Tone,
    state: &'static str,
    shards: Vec<&'a str>,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let name = frame.here.require("group")?;
    let snapshot = source.monitor.snapshot_of(name)?;
    if let Some(crontab) = CrontabView::read(source.store(), &snapshot)? {
        return super::crontab::show(source, frame, &snapshot, &crontab);
    }

    let sharded = snapshot.groups.iter().find_map(|group| Some((group, group.shards.as_ref()?)));
    let (group, found) = sharded.ok_or_else(|| {
        PageError::missing("No instances", format!("Nobody is working on the shards of group “{name}”."))
    })?;
    let mut problems = problems::rows(source, &snapshot);
    problems.retain(ProblemRow::is_about_shards);
    let row = |tone, state| HolderRow { tone, state, shards: Vec::new() };
    let mut holders = BTreeMap::new();
    for member in &found.members {
        let row = match (member.is_failing, member.is_candidate) {
            (true, _) => row(Tone::Warning, "Failing"),
            (false, true) => row(Tone::Good, "Active"),
            (false, false) => row(Tone::Neutral, "Drained"),
        };
        holders.insert(Some(member.id.as_str()), row);
    }
    let wait = problems::wait(group);
    let is_waiting = wait.is_some() && group.status.parking.is_none();
    for shard in &found.shards {
        let holder = shard.leader.as_ref().map(|leader| leader.id.as_str());
        // A lease can outlast its holder's membership.
        let absent = match holder {
            Some(_) => row(Tone::Critical, "Gone"),
            None if group.are_unheld_shards_parked() => row(Tone::Active, "Parked"),
            None if is_waiting => row(Tone::Active, "Waiting"),
            None => row(Tone::Critical, "Unheld"),
        };
        holders.entry(holder).or_insert(absent).shards.push(&shard.name);
    }

    let now = snapshot.groups[0].status.now;
    let saved = found.shards.iter().zip(shard_checkpoints(source.store(), name, &found.shards)?);
    let checkpoints = saved
        .filter_map(|(shard, it)| Some((&*shard.name, describe_checkpoints(it.as_slice(), now)?)))
        .collect();
    Ok(render("200 OK", &ShardsPage { frame, name, problems, wait, holders, checkpoints }))
}
