//! The setup of a run: one server, and candidates that are each behind a proxy of their own.

use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use super::record::{PastFault, Record};
use super::resource::{Ledgers, Resource};
use super::schedule::{Act, CANDIDATES, Fault, HOLE, Kind, OnData, OnNetwork, OnProcess, OnServer};
use super::{TTL, WAIT, now_us};
use crate::support::{Admin, CAP, Campaign, Flow, Line, Proxy, Reply, Server, unique_group};

/// How often to check whether a process has ended.
const LOOK: Duration = Duration::from_millis(5);

/// The server, the resource and the candidates, and what has happened to them so far.
pub(super) struct Setup {
    server: Server,
    resource: Resource,
    slots: Vec<Slot>,
    group: String,
    key: String,
    in_progress: Vec<InProgress>,
    record: Record,
    /// How many faults were skipped because another one affected their target already.
    skipped: usize,
    /// The longest time from a SIGTERM to the end of the process.
    longest_exit: Duration,
    /// How many candidates could not release their lease when they were asked to stop.
    unreleased: usize,
}

/// The proxy and the current process of a candidate. When the process ends, another one replaces it.
struct Slot {
    proxy: Proxy,
    candidate: Option<Campaign>,
    /// How many processes it has had.
    started: usize,
}

/// What a fault affects. Until it has ended, no other fault affects the same part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Process(usize),
    Network(usize),
    Server,
}

struct InProgress {
    kind: &'static Kind,
    part: Part,
    target: String,
    from: Instant,
    at_us: u64,
    /// When it ends. For a process that was asked to stop, when to check whether it has.
    until: Instant,
}

/// What is left of a run for the checks.
pub(super) struct RunResult {
    pub(super) record: Record,
    pub(super) ledgers: Ledgers,
    pub(super) processes: usize,
    pub(super) skipped: usize,
    pub(super) longest_exit: Duration,
    pub(super) unreleased: usize,
    /// How long it took after the last fault until one instance led and all others knew it.
    pub(super) recovered: Option<Duration>,
}

impl Setup {
    /// Starts everything, and returns when there is a leader.
    pub(super) fn new(record: Record) -> Self {
        // After a kill, the server comes back with its data, because the kernel has all data before a client gets its
        // reply. Waiting for the disk would only protect against a crash of the machine, and make the run depend on
        // the disk.
        let server = Server::with(&["--appendonly", "yes", "--appendfsync", "no"]);
        let resource = Resource::start(&server.dir().join("resource.sock"));
        let slots = (0..CANDIDATES)
            .map(|_| Slot { proxy: Proxy::to(&server), candidate: None, started: 0 })
            .collect();
        let mut setup = Self {
            server,
            resource,
            slots,
            group: unique_group("chaos"),
            key: String::new(),
            in_progress: Vec::new(),
            record,
            skipped: 0,
            longest_exit: Duration::ZERO,
            unreleased: 0,
        };
        (0..CANDIDATES).for_each(|slot| setup.start(slot));
        let first = setup.slots[0].candidate.as_ref().expect("it was started");
        setup.key = first.wait_event(0, "started", CAP).text("key").to_owned();
        assert!(setup.wait_for_agreement().is_some(), "nobody leads before the first fault");
        setup
    }

    /// Applies each fault at its time, and waits until the last one has ended.
    pub(super) fn run(&mut self, faults: &[Fault]) {
        let from = Instant::now();
        for fault in faults {
            self.wait_until(from + fault.at);
            self.begin(fault);
        }
        while let Some(next) = self.next_end() {
            self.wait_until(next);
        }
    }

    /// Waits for a leader that all candidates know, and stops all of them.
    pub(super) fn end(mut self) -> RunResult {
        let recovered = self.wait_for_agreement();
        let from = Instant::now();
        let at_us = now_us();
        for slot in &self.slots {
            if let Some(candidate) = &slot.candidate {
                candidate.terminate();
            }
        }
        for slot in 0..CANDIDATES {
            if let Some(mut candidate) = self.slots[slot].candidate.take() {
                let status = candidate.wait_exit(CAP);
                self.longest_exit = self.longest_exit.max(from.elapsed());
                self.judge_exit(slot, &candidate, status, at_us);
                self.record.add_candidate(&candidate);
            }
        }
        RunResult {
            record: self.record,
            ledgers: self.resource.end(),
            processes: self.slots.iter().map(|slot| slot.started).sum(),
            skipped: self.skipped,
            longest_exit: self.longest_exit,
            unreleased: self.unreleased,
            recovered,
        }
    }

    fn start(&mut self, slot: usize) {
        let Slot { proxy, candidate, started } = &mut self.slots[slot];
        let name = format!("c{slot}-{started}");
        let policy = ["demote", "retry"][slot % 2];
        let [ttl, wait] = [TTL, WAIT].map(|time| format!("{}ms", time.as_millis()));
        let args = ["--ttl", &ttl, "--wait", &wait, "--sample", "4ms", "--on-renew-error", policy];
        let args = [&args[..], &["--name", &name, "--write-token", self.resource.path()]].concat();
        *started += 1;
        *candidate = Some(Campaign::start(&self.group, &proxy.url(), &args).named(&name));
    }

    /// Waits until this time. Meanwhile it ends faults that are over, and replaces processes that have ended.
    fn wait_until(&mut self, time: Instant) {
        loop {
            let now = Instant::now();
            self.replace_ended();
            while let Some(index) = self.in_progress.iter().position(|it| it.until <= now) {
                let over = self.in_progress.swap_remove(index);
                self.finish(over);
            }
            if now >= time {
                return;
            }
            let next = self.next_end().map_or(time, |end| end.min(time));
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
    }

    fn next_end(&self) -> Option<Instant> {
        self.in_progress.iter().map(|it| it.until).min()
    }

    /// Records it as a problem if a candidate has ended without being asked to.
    fn replace_ended(&mut self) {
        for slot in 0..CANDIDATES {
            let asked = self.in_progress.iter().any(|it| it.part == Part::Process(slot));
            let Some(candidate) = self.slots[slot].candidate.as_mut().filter(|_| !asked) else { continue };
            if let Some(status) = candidate.try_exit() {
                self.record.trouble(format!("{} ended: {status}\n{}", candidate.name(), candidate.stderr()));
                self.record.add_candidate(candidate);
                self.start(slot);
            }
        }
    }

    fn begin(&mut self, fault: &Fault) {
        let Fault { kind, lasts, .. } = *fault;
        let slot = if fault.leader { self.leader() } else { None }.unwrap_or(fault.candidate);
        let part = match kind.act {
            Act::Process(_) => Part::Process(slot),
            Act::Network(_) => Part::Network(slot),
            Act::Server(_) | Act::Data(_) => Part::Server,
        };
        if self.is_held(part) {
            self.skipped += 1;
            return;
        }
        let target = match (part, &self.slots[slot].candidate) {
            (Part::Server, _) => "redis".to_owned(),
            (_, Some(candidate)) => candidate.name().to_owned(),
            // It was killed a moment ago, so the fault affects the next process.
            (_, None) => format!("c{slot}-{}", self.slots[slot].started),
        };
        let (from, at_us) = (Instant::now(), now_us());
        match kind.act {
            Act::Process(act) => self.act_on_process(act, slot),
            Act::Network(act) => act_on_network(act, &self.slots[slot].proxy, lasts),
            Act::Server(act) => self.act_on_server(act, lasts),
            Act::Data(act) => self.act_on_data(act, lasts),
        }
        let until = Instant::now() + lasts;
        self.in_progress.push(InProgress { kind, part, target, from, at_us, until });
    }

    fn is_held(&self, part: Part) -> bool {
        self.in_progress.iter().any(|it| it.part == part)
    }

    /// The slot of the candidate that holds the lease, if the server can be asked.
    fn leader(&self) -> Option<usize> {
        if self.is_held(Part::Server) {
            return None;
        }
        let Reply::Text(id) = self.server.command(&["GET", &self.key]) else { return None };
        let name = id.split('/').next();
        self.slots.iter().position(|slot| slot.candidate.as_ref().map(Campaign::name) == name)
    }

    fn act_on_process(&mut self, act: OnProcess, slot: usize) {
        // A slot is empty only while a fault affects its process.
        let candidate = self.slots[slot].candidate.as_mut().expect("the slot has a process");
        match act {
            OnProcess::Kill => {
                candidate.kill9();
                self.record.add_candidate(candidate);
                self.slots[slot].candidate = None;
            }
            OnProcess::Terminate => candidate.terminate(),
            OnProcess::Freeze => candidate.freeze(),
        }
    }

    fn act_on_server(&mut self, act: OnServer, lasts: Duration) {
        let say = |words: &[&str]| say(&mut self.server.admin(), words);
        match act {
            OnServer::Freeze => self.server.freeze(),
            OnServer::Restart => self.server.kill(),
            OnServer::Pause => say(&["CLIENT", "PAUSE", &lasts.as_millis().to_string(), "ALL"]),
            OnServer::FlushScripts => say(&["SCRIPT", "FLUSH"]),
            OnServer::KillClients => {
                say(&["CLIENT", "KILL", "TYPE", "normal"]);
                say(&["CLIENT", "KILL", "TYPE", "pubsub"]);
            }
        }
    }

    fn act_on_data(&self, act: OnData, lasts: Duration) {
        let say = |words: &[&str]| say(&mut self.server.admin(), words);
        match act {
            OnData::DeleteLease => say(&["DEL", &self.key]),
            OnData::OverwriteLease => {
                say(&["SET", &self.key, "a-third-party", "PX", &lasts.as_millis().to_string()]);
            }
            OnData::DeleteTerm => say(&["DEL", &format!("{{{}}}:term", self.key)]),
            OnData::FlushAll => say(&["FLUSHALL"]),
        }
    }

    /// Ends the effect of a fault.
    fn finish(&mut self, mut over: InProgress) {
        match (over.kind.act, over.part) {
            (Act::Process(OnProcess::Kill), Part::Process(slot)) => self.start(slot),
            (Act::Process(OnProcess::Terminate), Part::Process(slot)) => {
                let candidate = self.slots[slot].candidate.as_mut().expect("nobody else ends it");
                let Some(status) = candidate.try_exit() else {
                    assert!(over.from.elapsed() < CAP, "{candidate:?} did not stop within {CAP:?}");
                    over.until = Instant::now() + LOOK;
                    return self.in_progress.push(over);
                };
                self.longest_exit = self.longest_exit.max(over.from.elapsed());
                let candidate = self.slots[slot].candidate.take().expect("it was there just now");
                self.judge_exit(slot, &candidate, status, over.at_us);
                self.record.add_candidate(&candidate);
                self.start(slot);
            }
            (Act::Process(OnProcess::Freeze), Part::Process(slot)) => {
                self.slots[slot].candidate.as_ref().expect("nobody else ends it").thaw();
            }
            (Act::Network(OnNetwork::Refuse), Part::Network(slot)) => {
                self.slots[slot].proxy.refuse(false);
            }
            (Act::Network(OnNetwork::LateReplies), Part::Network(slot)) => {
                self.slots[slot].proxy.hold();
                let (from, at_us, target) = (Instant::now(), now_us(), over.target.clone());
                let until = from + TTL;
                self.in_progress.push(InProgress { kind: &HOLE, target, from, at_us, until, ..over });
            }
            (Act::Network(_), Part::Network(slot)) => self.slots[slot].proxy.pass(),
            (Act::Server(OnServer::Freeze), _) => self.server.thaw(),
            (Act::Server(OnServer::Restart), _) => self.server.restart(),
            // A pause ends by itself, and the others have no duration.
            _ => {}
        }
        let until_us = now_us();
        let InProgress { kind, part, target, at_us, .. } = over;
        let slot = match part {
            Part::Process(slot) | Part::Network(slot) => Some(slot),
            Part::Server => None,
        };
        self.record.add_fault(PastFault { kind, slot, target, at_us, until_us });
    }

    /// Checks how a candidate ended that was asked to stop: with success, unless a fault kept it from releasing its
    /// lease in time.
    fn judge_exit(&mut self, slot: usize, candidate: &Campaign, status: ExitStatus, at_us: u64) {
        let said = candidate.stderr();
        let excused = self.is_held(Part::Server)
            || self.is_held(Part::Network(slot))
            || self.record.has_met(slot, at_us)
            // A stalled machine is an excuse, too.
            || said.contains("took longer than");
        match status.code() {
            Some(0) => {}
            Some(1) if excused => self.unreleased += 1,
            _ => {
                let name = candidate.name();
                self.record.trouble(format!("{name}, asked to end at {at_us}: {status}\n{said}"));
            }
        }
    }

    /// Waits until one instance leads and all candidates know it. Returns how long that took.
    fn wait_for_agreement(&self) -> Option<Duration> {
        let (from, from_us) = (Instant::now(), now_us());
        let leads = |line: &Line| line.is("sample") && line.token().is_some() && line.at_us() >= from_us;
        while from.elapsed() < TTL + WAIT + CAP {
            let mut known: Vec<Option<u64>> = Vec::new();
            let mut read = None;
            for candidate in self.slots.iter().filter_map(|slot| slot.candidate.as_ref()) {
                let lines = candidate.lines();
                known.push(lines.iter().rfind(|line| line.is("leader")).and_then(Line::token));
                // The newest: after a loss of data an older leader may have led for a while, too.
                read = read.max(lines.iter().rfind(|line| leads(line)).and_then(Line::token));
            }
            if read.is_some() && known.len() == CANDIDATES && known.iter().all(|token| *token == read) {
                return Some(from.elapsed());
            }
            // Poll slowly, because the candidates need the cores, too.
            thread::sleep(Duration::from_millis(20));
        }
        None
    }
}

fn act_on_network(act: OnNetwork, proxy: &Proxy, lasts: Duration) {
    match act {
        OnNetwork::Hole => proxy.hold(),
        OnNetwork::HoldCommands => proxy.set(Flow::Hold, Flow::Pass),
        OnNetwork::HoldReplies => proxy.hold_replies(),
        // Much later than the safety margin, but in time for a renewal that is not retried.
        OnNetwork::LateReplies => proxy.delay_replies(TTL / 4),
        // The delay depends on the duration, so that something arrives even during a short fault.
        OnNetwork::Delay => proxy.delay(lasts / 8),
        OnNetwork::Trickle => proxy.trickle_replies(Duration::from_millis(1)),
        OnNetwork::Reset => proxy.reset_all(),
        OnNetwork::Close => proxy.close_all(),
        OnNetwork::Refuse => proxy.refuse(true),
    }
}

#[track_caller]
fn say(admin: &mut Admin, words: &[&str]) {
    let reply = admin.command(words);
    assert!(!matches!(reply, Reply::Error(_)), "{words:?}: {reply:?}");
}
