//! If nothing fails, calls find their node, and hardly any of them times out.

use super::Verdict;
use crate::chaos::record::{Event, Line};

/// What a call reports if it ends at a removed node, or if a migrating slot cuts its script short.
const NEEDLESS_ERRORS: [&str; 3] = ["CLUSTERDOWN", "Connection refused", "non local key"];

pub(super) fn judge(lines: &[Line], verdict: &mut Verdict) {
    let mut dispatched = 0;
    let mut refused = 0;
    for Line { at, by, event } in lines {
        match event {
            Event::Dispatched { .. } => dispatched += 1,
            Event::Refused { .. } => refused += 1,
            Event::Error { message, .. } if NEEDLESS_ERRORS.iter().any(|text| message.contains(text)) => {
                verdict.broken(None, format!("needless error: {by} at {at}: {message}"));
            }
            _ => {}
        }
    }
    // A stall of the machine can make a move outlast the call limit.
    if refused > dispatched / 100 {
        verdict.broken(None, format!("refused dispatches: {refused}, against {dispatched} that succeeded"));
    }
}
