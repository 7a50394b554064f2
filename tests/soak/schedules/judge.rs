//! Compares the dispatches with the edits, and the runs with the dispatches.

use std::collections::HashMap;

use harness::{Reply, Server};
use serde::Deserialize;
use taskrunner::runner::Missed;

use super::editor::{Edit, Editor, Payload};
use super::{Kill, Run, STREAM};

#[derive(Debug)]
pub(super) struct Dispatch {
    schedule: usize,
    /// The edit whose payload it has.
    edit: usize,
    due: u64,
    added: u64,
}

#[derive(Deserialize)]
struct Message {
    payload: Payload,
}

/// In the order of the stream.
pub(super) fn read_dispatches(node: &Server) -> Vec<Dispatch> {
    let mut dispatches = Vec::new();
    let mut from = "-".to_owned();
    loop {
        let page = node.command(&["XRANGE", STREAM, &from, "+", "COUNT", "1000"]);
        let Some(last) = page.list().last() else { return dispatches };
        from = format!("({}", last.list()[0].text());
        dispatches.extend(page.list().iter().map(parse));
    }
}

fn parse(entry: &Reply) -> Dispatch {
    let [id, fields] = entry.list() else { panic!("{entry:?}") };
    let [_, message, _, due] = fields.list() else { panic!("{fields:?}") };
    let Message { payload: (schedule, edit) } = serde_json::from_str(message.text()).expect("a message");
    let added = id.text().split_once('-').expect("an id").0.parse().expect("ms");
    Dispatch { schedule, edit, due: due.text().parse().expect("ms"), added }
}

/// The leader has caught up to `end`, and all schedules were removed after that.
pub(super) fn check_dispatches(editor: &Editor, dispatches: &[Dispatch], kills: &[Kill], end: u64) {
    let mut by_schedule = vec![Vec::new(); editor.histories.len()];
    for dispatch in dispatches {
        let next = &editor.histories[dispatch.schedule][dispatch.edit + 1];
        assert!(dispatch.added <= next.returned, "{dispatch:?} came after {next:?}");
        assert!(dispatch.added >= dispatch.due, "{dispatch:?} came early");
        by_schedule[dispatch.schedule].push(dispatch);
    }

    for (schedule, dispatches) in by_schedule.iter().enumerate() {
        let repeat = dispatches.windows(2).find(|pair| pair[0].due >= pair[1].due);
        assert!(repeat.is_none(), "a due time came twice or out of order: {repeat:?}");
        let excuses = if editor.policy(schedule) == Missed::Skip { kills } else { &[] };
        let result = check_due_times(&editor.histories[schedule], dispatches, excuses, end);
        assert_eq!(result, Ok(()), "schedule {schedule}, with {:?}", editor.policy(schedule));
    }
}

/// Each timing starts when it is set, and has no gap while only the payload changes.
fn check_due_times(
    history: &[Edit],
    dispatches: &[&Dispatch],
    excuses: &[Kill],
    end: u64,
) -> Result<(), String> {
    let mut positions = 0..0;
    for edits in history.chunk_by(|one, next| one.period == next.period) {
        positions = positions.end..positions.end + edits.len();
        let Edit { period: Some(period), began, returned } = edits[0] else { continue };
        let own = dispatches.iter().filter(|dispatch| positions.contains(&dispatch.edit));
        let dues = Vec::from_iter(own.map(|dispatch| dispatch.due));
        // A new timing inherits the pending occurrences that the previous one has too.
        let previous = history[..positions.start].last().and_then(|edit| edit.period);
        let is_early = |due: u64| due <= began && previous.is_none_or(|period| !due.is_multiple_of(period));
        if let Some(due) = dues.iter().find(|due| is_early(**due) || !due.is_multiple_of(period)) {
            return Err(format!("{due} is not a due time of {:?}", edits[0]));
        }

        // A removal or a new timing can drop the occurrences that the leader has not reached.
        let last = dues.last().copied().unwrap_or(0);
        let until = if history[positions.end].began > end { last.max(end) } else { last };
        for due in ((returned + 1).next_multiple_of(period)..=until).step_by(period as usize) {
            if !dues.contains(&due) && !excuses.iter().any(|kill| kill.due == due) {
                return Err(format!("{due} is missing from {dues:?}, after {edits:?}"));
            }
        }
    }
    Ok(())
}

/// Panics if a task ran again although its process was not killed. Returns an error while one has not run.
pub(super) fn check_runs(dispatches: &[Dispatch], runs: &[Run], kills: &[Kill]) -> Result<(), String> {
    let mut pids = HashMap::new();
    for Run { schedule, due, pid } in runs {
        if let Some(earlier) = pids.insert((*schedule, *due), *pid) {
            assert!(kills.iter().any(|kill| kill.pid == earlier), "schedule {schedule} ran twice for {due}");
        }
    }
    match dispatches.iter().find(|dispatch| !pids.contains_key(&(dispatch.schedule, dispatch.due))) {
        Some(dispatch) => Err(format!("{dispatch:?} has not run")),
        None => Ok(()),
    }
}
