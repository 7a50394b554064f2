//! Checks the output of several `campaign` processes: did two ever lead at once, did tokens grow, do the lines agree
//! with each other, and when did nobody lead?
//!
//! It depends on nothing but `serde_json`, so that the program `check-history` can include it, too.

mod events;
mod files;
mod leaderless;
mod line;
mod proofs;
mod report;
mod tokens;

use std::collections::BTreeMap;

use serde_json::Value;

use self::events::{Event, Term};
use self::line::{Line, Reading};
use self::proofs::Gaps;

pub use self::events::Promotion;
pub use self::files::check;
pub use self::leaderless::{Cause, Fault, Leaderless, Position};
pub use self::proofs::{Overlap, Proven, overlaps};
pub use self::report::{Report, Summary};
pub use self::tokens::{Disorder, TokenFault};

/// A sampler with a period of at most 50 ms reports a pause of this length between readings as a `gap`.
const HOLE_US: u64 = 100_000;

/// How far `ended_us` may differ from a reading at the same moment. It comes from another clock and is converted to
/// the wall clock when it is reported; by then the wall clock may have been slewed by 1 in 2000.
fn slack_us(ended_us: u64, reported_us: u64) -> u64 {
    1_000 + reported_us.saturating_sub(ended_us) / 1_000
}

/// The output of one process, and what follows from it.
#[derive(Debug, Clone)]
pub struct History {
    name: String,
    proven: Vec<Proven>,
    promotions: Vec<Promotion>,
    terms: BTreeMap<u64, Term>,
    gaps: Gaps,
    faults: Vec<String>,
    malformed: Vec<String>,
    /// The times of the first and the last event or reading.
    span: Option<(u64, u64)>,
    lines: usize,
    samples: usize,
    stopped: bool,
    /// The time and the token of the last reading.
    last_read: Option<(u64, Option<u64>)>,
}

impl History {
    /// Reads the lines of one process, in the order in which it printed them.
    pub fn new<'a>(name: &str, lines: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut log = Log::new(name);
        for line in lines {
            log.push(line);
        }
        log.judge()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The periods in which readings prove that the process led, in order.
    pub fn proven(&self) -> &[Proven] {
        &self.proven
    }

    /// The process's promotions, in the order in which they were printed.
    pub fn promotions(&self) -> &[Promotion] {
        &self.promotions
    }

    /// EventKind is wrong with this process's lines: first the contradictions, then the malformed lines.
    pub fn faults(&self) -> Vec<&str> {
        self.faults.iter().chain(&self.malformed).map(String::as_str).collect()
    }
}

/// The lines of one process in a compact form, because there may be hours of them.
#[derive(Debug)]
struct Log {
    name: String,
    lines: usize,
    events: Vec<(usize, Event)>,
    readings: Vec<Reading>,
    faults: Vec<String>,
    malformed: Vec<String>,
    stopped: bool,
}

impl Log {
    fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            lines: 0,
            events: Vec::new(),
            readings: Vec::new(),
            faults: Vec::new(),
            malformed: Vec::new(),
            stopped: false,
        }
    }

    fn push(&mut self, line: &Value) {
        let stopped = self.stopped;
        match Line::parse(line) {
            Err(fault) => return self.push_malformed(fault, &line.to_string()),
            Ok(Line::Read(reading)) => self.readings.push(reading),
            Ok(Line::Event(event)) => {
                self.stopped |= event.is_stopped();
                self.events.push((self.lines + 1, event));
            }
        }
        self.lines += 1;
        if stopped {
            self.faults.push(format!("line {}: a line after stopped: {line}", self.lines));
        }
    }

    fn push_malformed(&mut self, fault: &str, text: &str) {
        self.lines += 1;
        self.malformed.push(format!("line {}: {fault}: {text}", self.lines));
    }

    /// Evaluates the lines, once all have been added.
    fn judge(self) -> History {
        let Self { name, lines, events, mut readings, mut faults, malformed, stopped } = self;
        let times = || events.iter().map(|(_, event)| event.at_us).chain(readings.iter().map(Reading::at_us));
        let span = times().min().zip(times().max());
        // A gap begins after the reading that it names, which may have been printed, too.
        readings.sort_by_key(|reading| (reading.time(), matches!(reading, Reading::Gap { .. })));
        let gaps = Gaps::new(&readings);
        let proven = proofs::prove(&readings);
        let (promotions, mut terms) = events::follow(&events, &gaps, &mut faults);
        events::compare(&mut terms, &proven, &readings, &events, &mut faults);
        let samples = || readings.iter().filter_map(Reading::sample);
        History {
            name,
            last_read: samples().next_back().map(|(at_us, _, token)| (at_us, token)),
            samples: samples().count(),
            proven,
            promotions,
            terms,
            gaps,
            faults,
            malformed,
            span,
            lines,
            stopped,
        }
    }
}

/// Everything that is wrong: overlaps, tokens that do not increase, and lines that contradict each other.
pub fn violations(histories: &[History]) -> Vec<String> {
    Report::new(histories, &[]).violations()
}

/// Fails the test unless the histories are those of a correct election.
#[track_caller]
pub fn assert_one_leader_at_a_time(histories: &[History]) {
    let found = violations(histories);
    assert!(found.is_empty(), "{}", found.join("\n"));
}
