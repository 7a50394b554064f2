//! The history of a run: a file of JSON lines for each process. All times are Unix microseconds.

use std::collections::HashMap;
use std::fs::{self, File};
use std::mem;
use std::path::{Path, PathBuf};

use harness::stalls::now_us;
use harness::{Journal, JournalWriter};
use serde::{Deserialize, Serialize};

use super::schedule::Act;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Line {
    pub(super) at: u64,
    pub(super) by: String,
    pub(super) event: Event,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Event {
    // Instances record these.
    /// The term was valid for at least this span. Unless it was released, its lease lasted until the deadline.
    Led {
        job: String,
        token: u64,
        span: Span,
        deadline: u64,
        is_working: bool,
    },
    Demoted {
        job: String,
        token: u64,
        ended: u64,
        reason: String,
    },
    /// The lease was renewed until the deadline during the clean-up. That is 0 if the lease was gone.
    CleanedUp {
        job: String,
        token: u64,
        deadline: u64,
    },
    /// A run of `every`, which began at `since`, is about to return `Ok`.
    Completed {
        job: String,
        token: u64,
        since: u64,
    },
    Notified {
        job: String,
        listener: Listener,
        notice: Notice,
    },
    /// The resource has accepted a write, which has replaced that of this token.
    Wrote {
        job: String,
        token: u64,
        replaced: Option<u64>,
    },
    /// The fence has refused a write.
    FencedOff,
    /// The call began at `since`, and has returned `Ok`. For a batch, the task is its final one.
    Dispatched {
        task: Payload,
        id: String,
        since: u64,
    },
    /// The dispatch has failed with an error that says that it added nothing.
    Refused {
        task: Payload,
    },
    /// What a final task has learned about its batch.
    Counted {
        task: Payload,
        total: u64,
        succeeded: u64,
    },
    Started {
        task: Payload,
        id: String,
    },
    /// A run of a long task is still going on.
    Running {
        task: Payload,
    },
    /// The handler is about to return `Ok`.
    Succeeded {
        task: Payload,
    },
    /// The handler is about to fail on purpose.
    Failed {
        task: Payload,
    },
    /// The task of a schedule runs for this due time.
    Occurred {
        schedule: String,
        due: u64,
    },
    Result {
        task: Payload,
        value: Result<Payload, String>,
    },
    Error {
        kind: String,
        message: String,
    },
    /// The token of each elector's leader, as far as this instance knows.
    Knows(Vec<Option<u64>>),
    /// One producer has stopped dispatching until the next round.
    Paused,

    // The test records what it does, and what servers say about themselves.
    Fault {
        act: Act,
        target: String,
        since: u64,
    },
    /// The faults, which began at `since`, have ended.
    Healed {
        since: u64,
    },
    /// The servers have recovered, too.
    Calm,
    /// A server of this replica set has become a primary after `since`, by a promotion or a restart.
    Primary {
        set: usize,
        server: usize,
        since: u64,
    },
    /// All servers of the set have everything that its primary accepted before this time.
    Replicated {
        set: usize,
        before: u64,
    },
    /// The keys of a job or queue are in this replica set at the start.
    Placed {
        name: String,
        set: usize,
    },
    Moving {
        name: String,
        to: usize,
    },
    /// The move is complete. If a failover undoes it, it is completed again.
    Moved {
        name: String,
    },
    /// The machine has not run the test since this time.
    Stalled {
        since: u64,
    },
    /// The test has stopped waiting for the queues.
    Drained,
    /// A critical problem that was still reported when the test stopped waiting. It was read after `since`.
    Problem {
        kind: String,
        group: Option<String>,
        text: String,
        since: u64,
    },
    /// A process has done something that no fault explains, or a wait after the faults has timed out.
    Trouble(String),
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum Listener {
    Callbacks,
    Events,
}

/// What a listener has heard. The numbers are tokens.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Notice {
    Promoted(u64),
    Demoted(u64),
    Missed,
    Stopped,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Span {
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Span {
    pub(super) fn meets(self, other: Self) -> bool {
        self.from <= other.to && other.from <= self.to
    }

    pub(super) fn length(self) -> u64 {
        self.to.saturating_sub(self.from)
    }
}

/// The payload of a task, which identifies it.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct Payload {
    /// The ordered or coalescing key, or the batch. Only one producer uses it.
    pub(super) key: String,
    pub(super) kind: Kind,
    pub(super) number: u32,
    pub(super) is_durable: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) enum Kind {
    Plain,
    /// Runs for longer than the reclaim delay.
    Long,
    Delayed,
    /// Is delayed a little, and returns at once.
    Brief,
    /// Is sent twice with one idempotency key.
    Idempotent,
    /// Returns its payload as its result.
    Echo,
    Ordered,
    Coalescing,
    Member,
    Final,
    /// A final task in another queue than its members.
    DistantFinal,
}

/// Appends to the file of one process.
#[derive(Clone)]
pub(super) struct Recorder {
    name: String,
    journal: JournalWriter<Line>,
}

impl Recorder {
    pub(super) fn new(dir: &Path, name: &str) -> Self {
        let path = dir.join(format!("{name}.jsonl"));
        File::create_new(&path).expect("the directory is writable");
        Self { name: name.to_owned(), journal: JournalWriter::open(&path) }
    }

    pub(super) fn add(&self, event: Event) {
        self.journal.write(Line { at: now_us(), by: self.name.clone(), event });
    }
}

/// Follows the files of all processes.
pub(super) struct Reader {
    dir: PathBuf,
    journals: HashMap<PathBuf, Journal<Line>>,
    lines: Vec<Line>,
}

impl Reader {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), journals: HashMap::new(), lines: Vec::new() }
    }

    /// The lines since the last [`take`](Self::take), in no order.
    pub(super) fn lines(&mut self) -> &[Line] {
        let paths = fs::read_dir(&self.dir).expect("the history is readable").flatten().map(|it| it.path());
        for path in paths.filter(|path| path.extension().is_some_and(|it| it == "jsonl")) {
            let journal = self.journals.entry(path).or_insert_with_key(|path| Journal::open(path));
            self.lines.extend(journal.take());
        }
        &self.lines
    }

    /// The lines since the last call, by time.
    pub(super) fn take(&mut self) -> Vec<Line> {
        self.lines();
        self.lines.sort_by_key(|line| line.at);
        mem::take(&mut self.lines)
    }
}
