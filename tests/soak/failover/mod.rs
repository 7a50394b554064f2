//! Servers that fail over, are cut off from each other or lose data. There must be one leader again in time, and in
//! strict mode never two.

mod confirmed;
mod data_loss;
mod distant;
mod haproxy;
mod partitions;
pub(crate) mod planned;
mod queue;
mod servers;
mod slots;
mod stalls;

use std::thread;
use std::time::Duration;

use harness::candidates::{
    Promoted, end, id_and_key, ms, next_leader, now_us, promotions, us, wait_until_following, worst,
};
use harness::history::{overlaps, violations};
use harness::{CAP, Campaign, Stalls, eventually, median, rounds, unique_group};
use rand::RngExt;

/// Runs a scenario without strict mode, which shows the danger, and in strict mode with this number of replicas. Both
/// run at the same time, because most of it is waiting.
fn without_and_with_strict(replicas: u32, play: impl Fn(Option<u32>) + Sync) {
    let test = thread::current().name().unwrap_or_default().to_owned();
    thread::scope(|scope| {
        for strict in [None, Some(replicas)] {
            let play = &play;
            // A panic prints the name of its thread.
            let named = thread::Builder::new().name(format!("{test}, {}", mode(strict)));
            named.spawn_scoped(scope, move || play(strict)).expect("a thread can be spawned");
        }
    });
}

/// Describes the mode, for messages.
fn mode(strict: Option<u32>) -> String {
    strict.map_or("not strict".to_owned(), |replicas| format!("strict with {replicas} replicas"))
}

/// Candidates of one group, each with a URL of its own.
struct Candidates {
    group: String,
    ttl: Duration,
    wait: Duration,
    strict: Option<u32>,
    all: Vec<Campaign>,
    stalls: Stalls,
}

impl Candidates {
    fn new(test: &str, ttl: Duration, wait: Duration, strict: Option<u32>) -> Self {
        Self { group: unique_group(test), ttl, wait, strict, all: Vec::new(), stalls: Stalls::watch() }
    }

    /// Starts another candidate.
    fn add(&mut self, name: &str, url: &str) {
        let in_ms = |time: Duration| format!("{}ms", time.as_millis());
        let (ttl, wait) = (in_ms(self.ttl), in_ms(self.wait));
        let replicas = self.strict.map(|it| it.to_string());
        let strict = replicas.iter().flat_map(|it| ["--strict", it]);
        let args: Vec<_> =
            ["--ttl", &ttl, "--wait", &wait, "--sample", "5ms"].into_iter().chain(strict).collect();
        self.all.push(Campaign::start(&self.group, url, &args).named(name));
    }

    /// The current leader, according to its events.
    #[track_caller]
    fn leader(&self) -> Promoted {
        eventually(CAP, || {
            let last = promotions(&self.all).pop().ok_or(None)?;
            let ended = self.all[last.index].events();
            match ended.iter().find(|it| it.is("demoted") && it.token() == Some(last.token)) {
                None => Ok(last),
                Some(_) => Err(Some(last)),
            }
        })
    }

    /// The lease key.
    fn key(&self) -> String {
        id_and_key(&self.all[0]).1
    }

    /// Waits for a random moment between two renewals.
    fn wait_for_some_moment(&self) {
        thread::sleep(self.ttl.mul_f64(rand::rng().random_range(0.0..0.5)));
    }

    /// The longest time without a leader once the servers are back. An attempt that was sent before takes up to the
    /// call limit, and the next one comes within `wait`. Then a lease that survived may have to expire, and so may
    /// a parked one.
    fn longest_takeover(&self) -> Duration {
        self.ttl / 2 + self.wait + self.ttl * 2
    }

    /// Waits for the leader after `leader`, which must come within `bound` of `from_us`. Returns how long it took.
    #[track_caller]
    fn take_over(&self, leader: Promoted, from_us: u64, bound: Duration) -> u64 {
        let next = next_leader(&self.all, leader.token);
        let own = self.stalls.time_without(from_us, next.at_us);
        assert!(
            own <= bound,
            "{}: no leader for {own:?}, besides the machine's stalls; bound {bound:?}",
            self.kind()
        );
        next.at_us.saturating_sub(from_us)
    }

    /// Ends all candidates, and checks their output. Two leaders at once are the only mistake that is allowed, and
    /// not in strict mode. Returns the longest overlap.
    #[track_caller]
    fn judge(&mut self) -> u64 {
        let histories = end(&mut self.all);
        let (wrong, two) = (violations(&histories), overlaps(&histories));
        let allowed = if self.strict.is_some() { 0 } else { two.len() };
        assert!(wrong.len() == allowed, "{}:\n{}", self.kind(), wrong.join("\n"));
        two.iter().map(|it| it.length_us()).max().unwrap_or_default()
    }

    /// The mode, for messages.
    fn kind(&self) -> String {
        mode(self.strict)
    }
}

/// Describes measured times, for messages.
fn figures(times_us: &[u64]) -> String {
    format!(
        "median {:.0} ms, worst {:.0} ms of {}",
        ms(median(times_us)),
        ms(worst(times_us)),
        times_us.len()
    )
}
