//! Several candidates of one group: what they reported, and how fast they take over.

use std::thread;
use std::time::{Duration, Instant};

use super::CAP;
pub use super::electors::{lease_end_us, renewed_after};
use super::procfs::Waits;
pub use super::stalls::{now_us, us};
use super::{Admin, Campaign, History, Line, Proxy, Reply, Server, Stalls, Yardstick, eventually, median};

/// How far the times of two lines, or of a line and of Redis, can differ although they mean the same moment: Redis
/// counts whole milliseconds, and the deadline is converted from another clock.
pub const CLOCKS_US: u64 = 2_000;

/// A promotion that a candidate reported.
#[derive(Debug, Clone, Copy)]
pub struct Promoted {
    pub token: u64,
    /// The candidate's index in the slice that was searched.
    pub index: usize,
    pub at_us: u64,
}

/// All promotions that the candidates have reported, sorted by token.
pub fn promotions(candidates: &[Campaign]) -> Vec<Promoted> {
    let mut found: Vec<_> = candidates
        .iter()
        .enumerate()
        .flat_map(|(index, candidate)| candidate.events().into_iter().map(move |line| (index, line)))
        .filter(|(_, line)| line.is("promoted"))
        .map(|(index, line)| Promoted { token: line.number("token"), index, at_us: line.at_us() })
        .collect();
    found.sort_by_key(|promoted| promoted.token);
    found
}

/// Waits for the first term whose token is larger than `token`.
#[track_caller]
pub fn next_leader(candidates: &[Campaign], token: u64) -> Promoted {
    let from = Instant::now();
    loop {
        let next = promotions(candidates).into_iter().find(|promoted| promoted.token > token);
        if let Some(next) = next {
            return next;
        }
        assert!(
            from.elapsed() < CAP,
            "none of {candidates:?} was promoted after token {token} within {CAP:?}"
        );
        // Poll slowly: the candidates need the cores, and record the time of a promotion themselves.
        thread::sleep(Duration::from_millis(10));
    }
}

/// The id and the lease key in a candidate's `started` line.
#[track_caller]
pub fn id_and_key(candidate: &Campaign) -> (String, String) {
    let started = candidate.wait_event(0, "started", CAP);
    (started.text("id").to_owned(), started.text("key").to_owned())
}

/// Waits until the candidate has asked for the lease and knows that another one holds it.
#[track_caller]
pub fn wait_until_following(candidate: &Campaign) {
    let (own, _) = id_and_key(candidate);
    candidate
        .wait_for(|line| line.is("leader") && line.value["id"].as_str().is_some_and(|id| id != own), CAP);
}

/// Follows the changes of a lease through MONITOR, so that none is missed however late the test reads them.
pub struct LeaseLog {
    monitor: Admin,
    key: String,
    is_held: bool,
    end_us: u64,
}

impl LeaseLog {
    /// Starts to follow a lease, which must be held.
    #[track_caller]
    pub fn of(server: &Server, key: &str) -> Self {
        let mut monitor = server.admin_within(CAP);
        assert_eq!(monitor.command(&["MONITOR"]), Reply::Text("OK".to_owned()));
        let end_us = lease_end_us(&mut server.admin(), key).expect("a leader has a lease");
        Self { monitor, key: key.to_owned(), is_held: true, end_us }
    }

    /// Reads until this id wins the lease. Returns when the lease before it would have expired if nobody had released
    /// it.
    #[track_caller]
    pub fn end_before_the_win_of(&mut self, id: &str) -> u64 {
        let from = Instant::now();
        loop {
            assert!(from.elapsed() < CAP, "{id} did not win within {CAP:?}");
            let line = self.monitor.read().expect("the server goes on");
            // `time [database client] "command" "key" ...`; leases are changed by scripts only.
            let Some((at, command)) = line.text().split_once(" [0 lua] ") else { continue };
            let (seconds, micros) = at.split_once('.').expect("a time");
            let at_us = format!("{seconds}{micros}").parse::<u64>().expect("Unix microseconds");
            // Redis counts whole milliseconds.
            let ends_us = |ttl: &str| (at_us / 1000 + ttl.parse::<u64>().expect("a ttl")) * 1000;
            let words: Vec<_> = command.trim_matches('"').split("\" \"").collect();
            match words[..] {
                ["SET", key, winner, .., "PX", ttl] if key == self.key => {
                    let before_us = std::mem::replace(&mut self.end_us, ends_us(ttl));
                    self.is_held = true;
                    if winner == id {
                        return before_us;
                    }
                }
                // An acquire begins with a PEXPIRE as a harmless write. Without a lease it changes nothing.
                ["PEXPIRE", key, ttl] if key == self.key && self.is_held => self.end_us = ends_us(ttl),
                ["DEL", key] if key == self.key => self.is_held = false,
                _ => {}
            }
        }
    }
}

/// Takes the lease away from its holder while the only follower, which is behind the proxy, is between two attempts,
/// and has the proxy `keep` the replies to its next attempt.
///
/// During an attempt, the proxy would keep the reply to that one as well, and the follower could not make another.
#[track_caller]
pub fn take_away_between_attempts(admin: &mut Admin, key: &str, proxy: &Proxy, keep: impl FnOnce(&Proxy)) {
    // A foreign holder: a follower never believes that a lease of ours has more than its ttl left.
    admin.command(&["SET", key, "foreign", "PX", "60000"]);
    // One attempt may already be due at the end of the old lease; the next one comes a wait later.
    let attempts = admin.scripts() + 2;
    eventually(CAP, || match admin.scripts() {
        calls if calls >= attempts => Ok(()),
        calls => Err(calls),
    });
    // The reply to that attempt left the server before the reply to this command, so `traffic` returns after the
    // proxy has forwarded it.
    admin.command(&["PING"]);
    proxy.traffic();
    keep(proxy);
    admin.command(&["DEL", key]);
}

/// Waits until about `remaining` is left of the lease: at most that, and less by at most a twentieth of `ttl`.
///
/// A leader renews when half of the ttl is left, and followers ask when about all or half of it is left. Between
/// those times every candidate is idle, and the returned end of the lease is that of the last renewal.
#[track_caller]
pub fn wait_until_remaining(admin: &mut Admin, key: &str, ttl: Duration, remaining: Duration) -> u64 {
    let ms = |duration: Duration| i64::try_from(duration.as_millis()).expect("a short time");
    let wanted = ms(remaining.saturating_sub(ttl / 20))..=ms(remaining);
    eventually(CAP, || match admin.command(&["PTTL", key]).int() {
        left if wanted.contains(&left) => Ok(()),
        left => Err(left),
    });
    lease_end_us(admin, key).expect("a lease of which something remains")
}

/// Measures how fast candidates take over, and judges all takeovers together.
pub struct Takeovers {
    server: u32,
    stalls: Stalls,
    yardstick: Yardstick,
    waits: Option<Waits>,
    took_us: Vec<u64>,
    own_us: Vec<u64>,
}

impl Takeovers {
    pub fn at(server: &Server) -> Self {
        let (stalls, yardstick) = (Stalls::watch(), Yardstick::at(server));
        Self { server: server.pid(), stalls, yardstick, waits: None, took_us: Vec::new(), own_us: Vec::new() }
    }

    /// Starts to count how long the candidates wait for a core. Call this shortly before each takeover.
    pub fn begin(&mut self, candidates: &[Campaign]) {
        self.waits = Some(Waits::of(candidates.iter().map(Campaign::pid).chain([self.server])));
    }

    /// Waits until shortly before a takeover that is due at `due_us`, and calls [`begin`](Self::begin).
    pub fn begin_at(&mut self, due_us: u64, candidates: &[Campaign]) {
        const BEFORE_US: u64 = 10_000;
        thread::sleep(Duration::from_micros(due_us.saturating_sub(BEFORE_US + now_us())));
        self.begin(candidates);
    }

    /// Adds a takeover by these candidates that was due at `due_us` and happened at `to_us`. Returns its delay
    /// without the part that the machine caused.
    #[track_caller]
    pub fn add(&mut self, due_us: u64, candidates: &[&Campaign], to_us: u64) -> Duration {
        // The candidates and the server work one after the other, so each wait for a core delays the takeover.
        let waits = self.waits.take().expect("it was begun");
        let waited_us = waits.since(candidates.iter().map(|it| it.pid()).chain([self.server]));
        let by_machine_us = self.stalls.within(due_us, to_us).max(waited_us);
        let took_us = to_us.saturating_sub(due_us);
        self.took_us.push(took_us);
        let own_us = took_us.saturating_sub(by_machine_us);
        self.own_us.push(own_us);
        Duration::from_micros(own_us)
    }

    /// Asserts that the candidates typically take over within `promised`, apart from delays that the machine causes.
    ///
    /// It judges the median of 20 takeovers or more. A short run has fewer, and a noisy machine may spoil most of
    /// them; then it judges the fastest one, which still shows a delay that happens every time.
    #[track_caller]
    pub fn judge(&self, what: &str, promised: Duration) {
        let Self { took_us, own_us, .. } = self;
        let fastest_us = own_us.iter().copied().min().expect("there were takeovers");
        let typical_us = if own_us.len() < 20 { fastest_us } else { median(own_us) };
        let of_machine_us = self.yardstick.takeover_us();
        eprintln!(
            "{what}: median {:.1} ms, worst {:.1} ms of {}; typically {:.1} ms without the machine's delays; \
             allowed are {promised:?} and the {:.1} ms that this machine takes to wake up",
            ms(median(took_us)),
            ms(worst(took_us)),
            took_us.len(),
            ms(typical_us),
            ms(of_machine_us),
        );
        assert!(typical_us <= us(promised) + of_machine_us, "{what}: {own_us:?} of {took_us:?}");
    }
}

/// The longest time, for messages.
pub fn worst(times_us: &[u64]) -> u64 {
    times_us.iter().copied().max().unwrap_or_default()
}

/// Kills the processes and returns their histories.
pub fn end(candidates: &mut [Campaign]) -> Vec<History> {
    candidates.iter_mut().for_each(Campaign::kill9);
    candidates.iter().map(Campaign::history).collect()
}

/// All events except those that are expected without any fault: `started`, `promoted` and `leader`.
pub fn troubles(candidate: &Campaign) -> Vec<Line> {
    let mut lines = candidate.events();
    lines.retain(|line| !["started", "promoted", "leader"].contains(&line.event()));
    lines
}

/// Microseconds as milliseconds, for messages.
pub fn ms(us: u64) -> f64 {
    us as f64 / 1000.0
}

/// The first reading after the gap that contains `during_us`. The lines are not sorted by time.
#[track_caller]
pub fn first_reading_after_the_gap(candidate: &Campaign, during_us: u64) -> Line {
    let gap = candidate.wait_for(
        |line| line.is("gap") && line.number("prev_us") <= during_us && during_us <= line.at_us(),
        CAP,
    );
    // The reading that ended the gap has the same time as the gap's line, and comes right after it.
    candidate.wait_for(|line| line.is("sample") && line.at_us() == gap.at_us(), CAP)
}
