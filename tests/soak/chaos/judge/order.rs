//! Callbacks and events come in pairs: a promotion, and then the demotion from that term.

use std::collections::BTreeMap;

use super::Verdict;
use crate::chaos::record::{Event, Line, Listener, Notice};

/// The last notice of each process, job and listener.
#[derive(Default)]
pub(super) struct Notices(BTreeMap<(String, String, Listener), Notice>);

impl Notices {
    pub(super) fn judge(&mut self, lines: &[Line], verdict: &mut Verdict) {
        for Line { at, by, event } in lines {
            let Event::Notified { job, listener, notice } = event else { continue };
            let last = self.0.insert((by.clone(), job.clone(), *listener), *notice);
            if !may_follow(last, *notice) {
                verdict.broken(
                    None,
                    format!(
                        "out of order: {job}: {listener:?} of {by} got {notice:?} after {last:?} at {at}"
                    ),
                );
            }
        }
    }
}

fn may_follow(last: Option<Notice>, next: Notice) -> bool {
    match (last, next) {
        (Some(Notice::Stopped), _) => false,
        (Some(Notice::Missed), _) | (_, Notice::Missed) => true,
        (Some(Notice::Promoted(token)), _) => next == Notice::Demoted(token),
        (Some(Notice::Demoted(earlier)), Notice::Promoted(token)) => token > earlier,
        (_, Notice::Demoted(_)) => false,
        (_, Notice::Promoted(_) | Notice::Stopped) => true,
    }
}
