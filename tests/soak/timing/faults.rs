//! Never two leaders at once, and soon a new one: with a network that loses, delays or cuts connections, and with a
//! server that is frozen, loses its data or becomes a replica.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::thread;
use std::time::Duration;

use harness::candidates::{
    CLOCKS_US, Promoted, end, id_and_key, lease_end_us, ms, next_leader, now_us, promotions, renewed_after,
    troubles, us, wait_until_following, wait_until_remaining, worst,
};
use harness::history::assert_one_leader_at_a_time;
use harness::{Admin, CAP, Campaign, Proxy, Reply, Server, Stalls, eventually, median, rounds, unique_group};

use super::handover::{cut_off_at_renewal, reconnect};

/// The default safety margin.
fn safety_margin(ttl: Duration) -> Duration {
    ttl / 20
}

/// Two candidates: one behind the proxy, which leads, and one with a direct connection, which follows.
struct Pair {
    candidates: [Campaign; 2],
    leader: Promoted,
    key: String,
}

impl Pair {
    fn start(server: &Server, proxy: &Proxy, args: &[&str]) -> Self {
        let group = unique_group("pair");
        let behind = Campaign::start(&group, &proxy.url(), args).named("behind the proxy");
        let leader = next_leader(std::slice::from_ref(&behind), 0);
        let direct = Campaign::start(&group, &server.url(), args).named("direct");
        wait_until_following(&direct);
        let (_, key) = id_and_key(&behind);
        Self { candidates: [behind, direct], leader, key }
    }

    /// Waits until the first candidate's term ends, which must be at its deadline: the safety margin before the end
    /// of the lease, `end_us`. Returns when it ended, when that was reported, and the next term.
    #[track_caller]
    fn wait_for_expiry(&self, end_us: u64, ttl: Duration) -> (u64, u64, Promoted) {
        let demoted = self.candidates[0].wait_event(0, "demoted", CAP);
        assert_eq!((demoted.text("reason"), demoted.token()), ("expired", Some(self.leader.token)));
        let ended_us = demoted.number("ended_us");
        // Redis counts the ttl from when the renewal arrived, the leader from before it was sent.
        assert!(
            ended_us + us(safety_margin(ttl)) <= end_us + CLOCKS_US,
            "the lease ended at {end_us}: {}",
            demoted.value
        );
        let next = next_leader(&self.candidates, self.leader.token);
        assert_eq!(next.index, 1, "{next:?}");
        // The test checks later that no reading after the end is true. This makes sure that there is such a reading.
        self.candidates[0]
            .wait_for(|line| line.is("sample") && line.at_us() >= ended_us && line.token().is_none(), CAP);
        (ended_us, demoted.at_us(), next)
    }
}

#[test]
fn a_leader_behind_a_black_hole_demotes_itself_at_its_deadline() {
    // So long that no other term ends by itself: the deadline is 540 ms after a renewal is due.
    const TTL: Duration = Duration::from_millis(1_200);
    let rounds = rounds(6, 2);
    let server = Server::start();
    let mut admin = server.admin();
    let stalls = Stalls::watch();
    let (mut late_us, mut taken_us) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let proxy = Proxy::to(&server);
        // With either policy the term ends at the same deadline: a single renewal waits until then, too.
        let policy = ["demote", "retry"][round as usize % 2];
        let args = ["--ttl", "1200ms", "--wait", "600ms", "--sample", "5ms", "--on-renew-error", policy];
        let mut pair = Pair::start(&server, &proxy, &args);
        // Each fault comes at another moment between two renewals.
        thread::sleep(TTL / 2 * round / rounds);
        proxy.hold();
        let end_us = lease_end_us(&mut admin, &pair.key).expect("a leader has a lease");
        let (ended_us, reported_us, next) = pair.wait_for_expiry(end_us, TTL);
        late_us.push(reported_us.saturating_sub(ended_us));
        // It must be reported before the lease ends and another instance leads.
        let own = stalls.time_without(ended_us, reported_us);
        assert!(
            own <= safety_margin(TTL),
            "reported {own:?} after the deadline, besides the machine's stalls"
        );
        taken_us.push(next.at_us.saturating_sub(end_us));
        // The held requests are executed now, and must have no effect.
        proxy.pass();
        let behind_id = id_and_key(&pair.candidates[1]).0;
        pair.candidates[0].wait_for(|line| line.is("leader") && line.value["id"] == *behind_id, CAP);
        assert_one_leader_at_a_time(&end(&mut pair.candidates));
        assert_eq!(promotions(&pair.candidates).len(), 2);
    }
    eprintln!(
        "demotion behind a black hole: median {:.1} ms, worst {:.1} ms of {rounds} after the deadline; the next leader: \
         worst {:.1} ms after the lease's end",
        ms(median(&late_us)),
        ms(worst(&late_us)),
        ms(worst(&taken_us)),
    );
}

#[test]
fn the_deadline_counts_from_the_send_however_late_the_replies_come() {
    // With the late replies, the deadline is 600 ms after a renewal is due.
    const TTL: Duration = Duration::from_secs(2);

    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let mut pair = Pair::start(&server, &proxy, &["--ttl", "2s", "--wait", "1s", "--sample", "5ms"]);
    let end_us = lease_end_us(&mut admin, &pair.key).expect("a leader has a lease");
    proxy.delay_replies(TTL * 3 / 20);
    renewed_after(&mut admin, &pair.key, end_us);
    // The reply has arrived, and the next renewal comes half a ttl after this one. A deadline that counted from the
    // reply would be a tenth of the ttl after the lease's end.
    thread::sleep(TTL * 3 / 10);
    proxy.hold();
    let end_us = lease_end_us(&mut admin, &pair.key).expect("a leader has a lease");
    pair.wait_for_expiry(end_us, TTL);
    assert_one_leader_at_a_time(&end(&mut pair.candidates));
}

/// Three candidates that print readings, on a server that fails.
struct Trio {
    candidates: Vec<Campaign>,
    leader: Promoted,
    key: String,
    stalls: Stalls,
    /// How many terms ended because the machine was stalled, and not by a planned fault.
    lost: usize,
}

impl Trio {
    /// So long that only the planned faults end a term: a renewal has 450 ms.
    const TTL: Duration = Duration::from_secs(1);
    const WAIT: Duration = Duration::from_millis(600);
    /// How long the machine must be stalled to end a term. With less than that in a whole term, the term must go on.
    const LOSS_US: u64 = 400_000;

    fn start(server: &Server, group: &str, args: &[&str]) -> Self {
        let mut trio = Self {
            candidates: Vec::new(),
            leader: Promoted { token: 0, index: 0, at_us: 0 },
            key: String::new(),
            stalls: Stalls::watch(),
            lost: 0,
        };
        trio.add(server, group, args);
        trio.leader = next_leader(&trio.candidates, 0);
        trio.key = id_and_key(&trio.candidates[0]).1;
        for _ in 0..2 {
            trio.add(server, group, args);
            wait_until_following(trio.candidates.last().expect("one was added"));
        }
        trio
    }

    fn add(&mut self, server: &Server, group: &str, args: &[&str]) {
        let all: Vec<_> =
            ["--ttl", "1s", "--wait", "600ms", "--sample", "5ms"].iter().chain(args).copied().collect();
        self.candidates.push(Campaign::start(group, &server.url(), &all));
    }

    /// Waits for a moment between two renewals, in each round another one.
    fn wait_between_renewals(&self, admin: &mut Admin, round: u32) {
        let remaining = Self::TTL / 20 * [19, 16, 13][round as usize % 3];
        wait_until_remaining(admin, &self.key, Self::TTL, remaining);
    }

    /// Does the same, and then keeps the server from executing renewals, for 2 ttls at most. So the fault may come
    /// late without a change of the lease, whose end is returned.
    fn wait_and_end_renewals(&mut self, admin: &mut Admin, round: u32) -> u64 {
        self.wait_between_renewals(admin, round);
        let pause = (Self::TTL * 2).as_millis().to_string();
        assert_eq!(admin.command(&["CLIENT", "PAUSE", &pause, "WRITE"]).text(), "OK");
        self.look_for_leader(admin);
        lease_end_us(admin, &self.key).expect("a leader has a lease")
    }

    /// Checks that the leader has not changed. Another one is accepted only if the machine was stalled for so long
    /// that the term could not go on.
    #[track_caller]
    fn look_for_leader(&mut self, admin: &mut Admin) {
        let term = format!("{{{}}}:term", self.key);
        let holds = |admin: &mut Admin, id: &str, token: u64| {
            let found = [admin.command(&["GET", &self.key]), admin.command(&["HGET", &term, "token"])];
            found == [Reply::Text(id.to_owned()), Reply::Text(token.to_string())]
        };
        let id_of = |leader: &Promoted| id_and_key(&self.candidates[leader.index]).0;
        if holds(admin, &id_of(&self.leader), self.leader.token) {
            return;
        }
        let stalled_us = self.stalls.within(self.leader.at_us, now_us());
        assert!(
            stalled_us >= Self::LOSS_US,
            "term {} ended, but the machine was stalled for only {stalled_us} µs",
            self.leader.token
        );
        let next = eventually(CAP, || match promotions(&self.candidates).pop() {
            Some(last) if holds(admin, &id_of(&last), last.token) => Ok(last),
            last => Err(last),
        });
        let later = promotions(&self.candidates).into_iter().filter(|it| it.token > self.leader.token);
        self.lost += later.count();
        self.leader = next;
    }

    /// Waits for a leader after the fault. It must come within ttl + wait of the fault's end, and it must stay: it
    /// renews, and nobody else leads. Returns how long it took, and the leader's token.
    #[track_caller]
    fn wait_for_recovery(&mut self, admin: &mut Admin, fault_ended_us: u64) -> (u64, u64) {
        let next = next_leader(&self.candidates, self.leader.token);
        let taken_us = next.at_us.saturating_sub(fault_ended_us);
        // An acquire whose reply was lost in the fault may have won a lease. That ends within a ttl, and each
        // candidate makes an attempt at least once per wait.
        let stalled_us = self.stalls.within(fault_ended_us, next.at_us);
        assert!(
            taken_us <= us(Self::TTL + Self::WAIT) + stalled_us,
            "no leader for {taken_us} µs after the fault, of which the machine was stalled for {stalled_us}"
        );
        self.leader = next;
        for _ in 0..2 {
            // There is no lease if a stalled machine has lost it; then the next one ends later.
            let end_us = lease_end_us(admin, &self.key).unwrap_or(0);
            renewed_after(admin, &self.key, end_us);
            self.look_for_leader(admin);
        }
        (taken_us, next.token)
    }

    /// Ends the candidates. They must have had this number of terms, and never two leaders at once.
    #[track_caller]
    fn end(mut self, terms: u32) {
        assert_one_leader_at_a_time(&end(&mut self.candidates));
        assert_eq!(promotions(&self.candidates).len(), terms as usize + self.lost);
    }

    /// Checks that the old leader's term ended at its deadline: a safety margin before the lease's end.
    #[track_caller]
    fn assert_expired_by(&self, index: usize, token: u64, end_us: u64, reasons: &[&str]) {
        let demoted =
            self.candidates[index].wait_for(|line| line.is("demoted") && line.token() == Some(token), CAP);
        assert!(reasons.contains(&demoted.text("reason")), "{}", demoted.value);
        assert!(
            demoted.number("ended_us") + us(safety_margin(Self::TTL)) <= end_us + CLOCKS_US,
            "the lease ended at {end_us}: {}",
            demoted.value
        );
    }
}

#[test]
fn a_frozen_server_ends_the_term_and_elects_one_leader_once_it_goes_on() {
    let rounds = rounds(3, 1);
    let server = Server::start();
    let mut admin = server.admin();
    let mut trio = Trio::start(&server, &unique_group("frozen"), &[]);
    let mut taken_us = Vec::new();
    for round in 0..rounds {
        let end_us = trio.wait_and_end_renewals(&mut admin, round);
        let old = trio.leader;
        // The pause of the renewals has ended when the server resumes.
        server.freeze();
        thread::sleep(Trio::TTL * 2);
        trio.assert_expired_by(old.index, old.token, end_us, &["expired"]);
        let thawed_us = now_us();
        server.thaw();
        taken_us.push(trio.wait_for_recovery(&mut admin, thawed_us).0);
    }
    trio.end(rounds + 1);
    report("a server frozen for 2 ttls", &taken_us);
}

#[test]
fn a_server_that_is_down_for_two_ttls_and_comes_back_empty_elects_one_leader_with_a_larger_token() {
    let rounds = rounds(3, 1);
    let mut server = Server::start();
    let mut trio = Trio::start(&server, &unique_group("down"), &[]);
    let mut taken_us = Vec::new();
    for round in 0..rounds {
        let end_us = trio.wait_and_end_renewals(&mut server.admin(), round);
        let old = trio.leader;
        server.kill();
        trio.assert_expired_by(old.index, old.token, end_us, &["renew_error", "expired"]);
        thread::sleep(Trio::TTL * 2);
        server.restart();
        let back_us = now_us();
        taken_us.push(trio.wait_for_recovery(&mut server.admin(), back_us).0);
    }
    trio.end(rounds + 1);
    report("a server down for 2 ttls and back empty", &taken_us);
}

fn report(fault: &str, taken_us: &[u64]) {
    eprintln!(
        "a leader again after {fault}, ttl 1 s, wait 600 ms: median {:.1} ms, worst {:.1} ms of {}",
        ms(median(taken_us)),
        ms(worst(taken_us)),
        taken_us.len(),
    );
}

#[test]
fn a_server_that_becomes_a_replica_is_a_wrong_node_and_demotes() {
    become_a_replica("demote", "renew_error");
}

#[test]
fn a_server_that_becomes_a_replica_is_a_wrong_node_until_the_deadline_when_retrying() {
    become_a_replica("retry", "expired");
}

fn become_a_replica(policy: &str, reason: &str) {
    let server = Server::start();
    let mut admin = server.admin();
    let mut trio = Trio::start(&server, &unique_group("replica"), &["--on-renew-error", policy]);
    // The new master cannot be reached, so the server keeps its data, and could answer with a stale "no" or "yes".
    trio.wait_between_renewals(&mut admin, 1);
    assert_eq!(admin.command(&["REPLICAOF", "127.0.0.1", "1"]).text(), "OK");
    // From here on no renewal succeeds.
    trio.look_for_leader(&mut admin);
    let old = trio.leader;
    let end_us = lease_end_us(&mut admin, &trio.key).expect("a leader has a lease");
    trio.assert_expired_by(old.index, old.token, end_us, &[reason]);
    for candidate in &trio.candidates {
        candidate.wait_event(0, "error", CAP);
    }
    // The end of the lease changes nothing: a replica elects nobody.
    while now_us() < end_us + us(Trio::TTL) {
        thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(promotions(&trio.candidates).len(), 1 + trio.lost);
    let back_us = now_us();
    assert_eq!(admin.command(&["REPLICAOF", "NO", "ONE"]), Reply::Text("OK".to_owned()));
    let (taken_us, _) = trio.wait_for_recovery(&mut admin, back_us);
    for line in trio.candidates.iter().flat_map(troubles) {
        match line.event() {
            "error" => assert_eq!(line.text("kind"), "wrong_node", "{}", line.value),
            _ => assert!(line.text("reason") == reason || trio.lost > 0, "{}", line.value),
        }
    }
    assert_one_leader_at_a_time(&end(&mut trio.candidates));
    report(&format!("REPLICAOF, --on-renew-error {policy}"), &[taken_us]);
}

#[test]
fn a_leader_that_retries_survives_resets_for_three_tenths_of_a_ttl_without_a_word() {
    // Once the network works, a sixth to a quarter of the ttl is left for retries, which is longer than the usual
    // stalls.
    const TTL: Duration = Duration::from_secs(3);

    let server = Server::start();
    let mut admin = server.admin();
    let proxy = Proxy::to(&server);
    let args = ["--ttl", "3s", "--wait", "1s", "--sample", "5ms", "--on-renew-error", "retry"];
    let mut pair = Pair::start(&server, &proxy, &args);
    for round in 0..rounds(4, 2) {
        let before_us = lease_end_us(&mut admin, &pair.key).expect("a leader has a lease");
        cut_off_at_renewal(&proxy, &mut admin, &pair.key, TTL, round % 2 == 1);
        thread::sleep(TTL * 3 / 10);
        let again_us = now_us();
        reconnect(&proxy);
        // A renewal whose reply was lost may have extended the lease. This waits for one after the resets.
        renewed_after(&mut admin, &pair.key, before_us.max(again_us + us(TTL * 9 / 10)));
    }
    for candidate in &pair.candidates {
        let lines = troubles(candidate);
        assert!(lines.is_empty(), "{}: {lines:?}", candidate.name());
    }
    assert_one_leader_at_a_time(&end(&mut pair.candidates));
    let terms = promotions(&pair.candidates);
    assert!(matches!(terms[..], [one] if one.token == pair.leader.token), "{terms:?}");
}
