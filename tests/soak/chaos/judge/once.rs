//! If nothing fails, a task starts again only after its own failure, and each due time has one run.

use std::collections::{BTreeMap, BTreeSet};

use harness::stalls::us;

use super::Verdict;
use crate::chaos::instance::{INTERVAL, SCHEDULES};
use crate::chaos::record::{Event, Line, Payload};

/// What has run in all rounds.
#[derive(Default)]
pub(super) struct ExactlyOnce {
    /// The tasks that have started, and not failed since.
    started: BTreeSet<Payload>,
    due_times: BTreeMap<String, BTreeSet<u64>>,
}

impl ExactlyOnce {
    pub(super) fn judge(&mut self, lines: &[Line], verdict: &mut Verdict) {
        for Line { at, by, event } in lines {
            let is_repeat = match event {
                Event::Started { task, .. } => !self.started.insert(task.clone()),
                Event::Occurred { schedule, due } => {
                    !self.due_times.entry(schedule.clone()).or_default().insert(*due)
                }
                _ => false,
            };
            if is_repeat {
                verdict.broken(None, format!("repeated: {event:?} on {by} at {at}"));
            }
            if let Event::Failed { task } = event {
                self.started.remove(task);
            }
        }

        // The test has waited for a later due time, and then for empty queues.
        let calm = lines.iter().find(|line| line.event == Event::Calm).expect("a round ends calmly").at;
        for schedule in SCHEDULES {
            let times = self.due_times.entry(schedule.to_owned()).or_default();
            let Some(&first) = times.first() else {
                verdict.broken(None, format!("no run of the schedule: {schedule}"));
                continue;
            };
            for due in (first..calm).step_by(us(INTERVAL) as usize).filter(|due| !times.contains(due)) {
                verdict.broken(None, format!("lost due time: {schedule} at {due}"));
            }
        }
    }
}

#[test]
fn a_due_time_is_wrong_if_it_has_no_run_or_two() {
    // Times are in intervals. The round is calm at 4, and the other schedule has each due time before that.
    let count_wrong = |times: &[u64]| {
        let run = |index: usize, due| Event::Occurred {
            schedule: SCHEDULES[index].into(),
            due: due * us(INTERVAL),
        };
        let events =
            times.iter().map(|due| run(0, *due)).chain((1..4).map(|due| run(1, due))).chain([Event::Calm]);
        let lines =
            Vec::from_iter(events.map(|event| Line { at: 4 * us(INTERVAL), by: "m0-0".into(), event }));
        let mut verdict = Verdict::default();
        ExactlyOnce::default().judge(&lines, &mut verdict);
        verdict.wrong.len()
    };
    assert_eq!(count_wrong(&[1, 3, 2]), 0);
    for wrong in [&[1, 2, 2, 3][..], &[1, 3], &[1, 2], &[]] {
        assert_eq!(count_wrong(wrong), 1, "{wrong:?}");
    }
}
