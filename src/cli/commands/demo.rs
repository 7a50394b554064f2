//! `taskrunner demo`: three candidates, a crash and a clean stop, without a server. `--dashboard` runs
//! the [`tour`] instead.

mod charts;
mod jobs;
mod server;
mod shop;
mod tour;

use std::time::Duration;
use std::{env, fmt};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::base::Instant;
use crate::cli::args::DemoOptions;
use crate::cli::output::{CliError, print};
use crate::election::{Elector, Error, MemoryStore, Reason, Switch, inspect};

const GROUP: &str = "demo";
const NAMES: [&str; 3] = ["a", "b", "c"];
const TTL: Duration = Duration::from_secs(3);
/// How long each candidate leads. This is no multiple of the time between renewals (half of the ttl), so the leader crashes
/// between two renewals. It is shorter than the ttl, so a takeover right after the stop shows that the release was notified.
const TERM: Duration = Duration::from_secs(2);
/// Far longer than any takeover, which takes at most the ttl.
const LONGEST_TAKEOVER: Duration = Duration::from_secs(30);

/// No line has more than 80 columns.
const HEADING: &str = "\
Three candidates, and never more than one leader. This needs no Redis.

  time  a        b        c        what happens";
const NEXT: &str = "
Now with a Redis server: run this in two terminals, and end one of the two.
  ";

pub(crate) fn run(options: &DemoOptions) -> Result<(), CliError> {
    if options.dashboard {
        return tour::run(&options.listen);
    }
    print(HEADING.to_owned())?;
    let mut demo = Demo::start().map_err(cli_error)?;
    demo.wait_for_leader()?;
    demo.print_for(TERM)?;

    demo.crash()?;
    demo.wait_for_leader()?;
    demo.print_for(TERM)?;

    demo.stop("stops, and releases its lease")?;
    demo.wait_for_leader()?;
    demo.print_for(TERM)?;

    demo.stop("stops, too")?;
    demo.stop_all()?;
    // As it was called, because the program may not be in the PATH.
    let program = env::args().next().unwrap_or_else(|| "taskrunner".to_owned());
    print(format!("{NEXT}{program} campaign --group demo"))
}

/// The candidates, and what was printed about them.
struct Demo {
    start: Instant,
    store: MemoryStore,
    candidates: Vec<DemoCandidate>,
    changes: Receiver<RoleChange>,
    /// What the next leader has waited for: the end of the last one's lease, or its release.
    vacancy: Option<(Instant, &'static str)>,
}

struct DemoCandidate {
    name: &'static str,
    state: CandidateState,
    elector: Elector,
    /// Cuts its connection to the store.
    switch: Switch,
}

/// What a line shows of each candidate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CandidateState {
    Waits,
    Leads,
    /// What its elector reports after this is not printed.
    Crashed,
    Stopped,
}

/// A promotion or a demotion, from a candidate's callback.
struct RoleChange {
    who: &'static str,
    at: Instant,
    /// Why the term ended; `None` for a promotion.
    demoted: Option<Reason>,
}

impl Demo {
    fn start() -> Result<Self, Error> {
        let (sender, changes) = unbounded();
        let (start, store) = (Instant::now(), MemoryStore::new());
        let candidates = NAMES.iter().map(|name| DemoCandidate::start(name, &store, &sender));
        let candidates = candidates.collect::<Result<_, _>>()?;
        Ok(Self { start, store, candidates, changes, vacancy: None })
    }

    /// The candidate that leads, by its index.
    fn leader(&self) -> Option<usize> {
        self.candidates.iter().position(|candidate| candidate.state == CandidateState::Leads)
    }

    /// Waits until a candidate leads. Returns its index.
    fn wait_for_leader(&mut self) -> Result<usize, CliError> {
        let until = Instant::now() + LONGEST_TAKEOVER;
        loop {
            match self.leader() {
                Some(leader) => return Ok(leader),
                None if Instant::now() >= until => {
                    return Err(CliError::Runtime(format!("nobody has led for {LONGEST_TAKEOVER:?}")));
                }
                None => self.print_next(until)?,
            }
        }
    }

    /// Prints what happens in this time. That is nothing, unless the machine stands still until a lease expires.
    fn print_for(&mut self, time: Duration) -> Result<(), CliError> {
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.print_next(until)?;
        }
        Ok(())
    }

    /// Cuts the leader off, which looks like a crash to the others.
    fn crash(&mut self) -> Result<(), CliError> {
        let leader = self.wait_for_leader()?;
        let candidate = &mut self.candidates[leader];
        candidate.state = CandidateState::Crashed;
        candidate.switch.cut();
        let (at, name) = (Instant::now(), candidate.name);
        let left = inspect(&self.store, GROUP).map_err(cli_error)?.remaining.unwrap_or_default();
        self.vacancy = Some((at + left, "after the lease's end"));
        self.line(at, &format!("{name} crashes; its lease lasts {} more", ShortTime(left)))
    }

    /// Stops the leader.
    fn stop(&mut self, text: &str) -> Result<(), CliError> {
        let leader = self.wait_for_leader()?;
        let at = Instant::now();
        self.vacancy = Some((at, "later"));
        self.candidates[leader].state = CandidateState::Stopped;
        self.line(at, &format!("{} {text}", self.candidates[leader].name))?;
        self.candidates[leader].elector.stop().map_err(cli_error)
    }

    /// Stops the remaining candidates.
    fn stop_all(&mut self) -> Result<(), CliError> {
        for candidate in &self.candidates {
            let stopped = candidate.elector.stop();
            // The crashed one cannot reach the store, so it may fail to release a lease.
            if candidate.state != CandidateState::Crashed {
                stopped.map_err(cli_error)?;
            }
        }
        Ok(())
    }

    /// Waits for the next change of a role, and prints it.
    fn print_next(&mut self, until: Instant) -> Result<(), CliError> {
        // The candidates hold senders, so this fails only at the deadline.
        let Ok(change) = self.changes.recv_timeout(until.time_left()) else { return Ok(()) };
        // Sorted, because the callbacks of different candidates run on different threads.
        let mut changes = vec![change];
        changes.extend(self.changes.try_iter());
        changes.sort_by_key(|change| change.at);
        for RoleChange { who, at, demoted } in changes {
            let candidate = self.candidates.iter_mut().find(|candidate| candidate.name == who);
            let candidate = candidate.expect("all names are of candidates");
            if matches!(candidate.state, CandidateState::Crashed | CandidateState::Stopped) {
                continue;
            }
            let text = match (demoted, self.vacancy.take()) {
                (Some(reason), _) => {
                    candidate.state = CandidateState::Waits;
                    format!("{who} leads no more: {reason}")
                }
                (None, vacancy) => {
                    candidate.state = CandidateState::Leads;
                    match vacancy {
                        Some((since, what)) => {
                            format!("{who} leads, {} {what}", ShortTime(at.saturating_duration_since(since)))
                        }
                        None => format!("{who} leads; its lease lasts {} s unless renewed", TTL.as_secs()),
                    }
                }
            };
            self.line(at, &text)?;
        }
        Ok(())
    }

    fn line(&self, at: Instant, text: &str) -> Result<(), CliError> {
        let seconds = at.saturating_duration_since(self.start).as_secs_f64();
        let mut line = format!("{seconds:>4.1} s ");
        for candidate in &self.candidates {
            line += &format!(" {:<8}", candidate.state.as_str());
        }
        print(format!("{line} {text}"))
    }
}

impl DemoCandidate {
    fn start(name: &'static str, store: &MemoryStore, changes: &Sender<RoleChange>) -> Result<Self, Error> {
        let (store, switch) = store.with_switch();
        let (promoted, demoted) = (changes.clone(), changes.clone());
        let elector = Elector::builder(store, GROUP)
            .name(name)
            .ttl(TTL)
            // Sending fails only after the demo has ended with an error.
            .on_promote(move |leadership| {
                promoted.send(RoleChange { who: name, at: leadership.since(), demoted: None }).ok();
            })
            .on_demote(move |demotion| {
                demoted.send(RoleChange { who: name, at: demotion.at, demoted: Some(demotion.reason) }).ok();
            })
            .start()?;
        Ok(Self { name, state: CandidateState::Waits, elector, switch })
    }
}

impl CandidateState {
    fn as_str(self) -> &'static str {
        match self {
            Self::Waits => "waits",
            Self::Leads => "LEADS",
            Self::Crashed => "crashed",
            Self::Stopped => "stopped",
        }
    }
}

/// Shows a duration as `1.2 s` or `5.6 ms`.
struct ShortTime(Duration);

impl fmt::Display for ShortTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs_f64();
        if seconds < 1.0 { write!(f, "{:.1} ms", seconds * 1000.0) } else { write!(f, "{seconds:.1} s") }
    }
}

fn cli_error(error: Error) -> CliError {
    CliError::Runtime(error.to_string())
}
