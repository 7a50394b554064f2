//! Who leads next. A successor has a fixed time to answer, so a case is repeated if the machine may have stalled that long.

use std::time::{Duration, Instant, UNIX_EPOCH};

use harness::candidates::wait_until_following;
use harness::command_line::{refused, taskrunner};
use harness::electors::{
    LONG, MS, expect_listeners, follows, key_of, leads, prompt_renewal, store_at, term_of,
};
use harness::{CAP, Campaign, Process, Proxy, Reply, Server, eventually, run, unique_group, wait_until};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use taskrunner::election::{Builder, Elector, LeaseStore, MemoryStore, RedisStore, group_status, history};

use crate::connections::logins::{rights, set_user};

const RESERVATION: Duration = Duration::from_millis(250);

/// A group whose instances do nothing by themselves during a test.
struct Electors<S>(S, String);

impl<S: LeaseStore + Clone> Electors<S> {
    fn new(store: &S) -> Self {
        Self(store.clone(), unique_group("succession"))
    }

    fn builder(&self, priority: i64) -> Builder {
        Elector::builder(self.0.clone(), &self.1).ttl(LONG).wait(LONG).priority(priority)
    }

    fn add(&self, priority: i64) -> Elector {
        joined(self.builder(priority))
    }
}

fn joined(builder: Builder) -> Elector {
    let elector = builder.start().expect("good options");
    wait_until(|| elector.status().leader.is_some());
    elector
}

/// Frees the lease, and checks that `best` wins it. Returns false if another has won after the reservation.
#[track_caller]
fn succeeds(best: &Elector, others: &[Elector], free: impl FnOnce()) -> bool {
    let from = Instant::now();
    free();
    wait_until(|| best.is_leader() || others.iter().any(Elector::is_leader));
    assert!(best.is_leader() || from.elapsed() >= RESERVATION, "another instance did not give way");
    best.is_leader()
}

fn stop(elector: &Elector) {
    elector.stop().expect("a clean stop");
}

fn as_user(server: &Server, rights: &[&str]) -> RedisStore {
    set_user(server, "svc", rights);
    store_at(&server.url().replace("//", "//svc:svc@"))
}

/// Runs a case under the minimal ACL and in memory.
macro_rules! on_both_stores {
    ($case:ident) => {
        let server = Server::start();
        let store = as_user(&server, &rights());
        wait_until(|| $case(&Electors::new(&store)));
        wait_until(|| $case(&Electors::new(&MemoryStore::new())));
    };
}

#[test]
fn the_highest_priority_succeeds_even_from_behind_a_full_list_and_deposes_nobody() {
    fn case(electors: &Electors<impl LeaseStore + Clone>) -> bool {
        let leader = electors.add(i64::MIN);
        let others = Vec::from_iter((-16..16).chain([i64::MAX - 1]).map(|priority| electors.add(priority)));
        let best = electors.add(i64::MAX);
        let standbys = group_status(&electors.0, &electors.1).expect("it answers").standbys;
        assert_eq!(standbys.iter().map(|it| it.priority).min(), Some(-14));
        assert!(leader.is_leader());
        succeeds(&best, &others, || stop(&leader))
    }
    on_both_stores!(case);
}

#[test]
fn the_second_best_succeeds_if_the_best_does_not_answer() {
    fn case(electors: &Electors<impl LeaseStore + Clone>) -> bool {
        let [leader, stopped, drained, second] = [0, 9, 8, 0].map(|priority| electors.add(priority));
        let others = [-1, -2, -3].map(|priority| joined(electors.builder(priority).wait(10 * MS)));
        stop(&stopped);
        drained.set_candidate(false).expect("drained");
        let from = Instant::now();
        let has_won = succeeds(&second, &others, || stop(&leader));
        assert!(from.elapsed() >= RESERVATION - MS, "the best had no time to answer");
        has_won
    }
    on_both_stores!(case);
}

#[test]
fn an_instance_whose_job_has_failed_comes_last() {
    fn case(electors: &Electors<impl LeaseStore + Clone>) -> bool {
        let (broken, substitute) = (joined(electors.builder(9).wait(10 * MS)), electors.add(0));
        leads(&broken).fail("as planned");
        broken.set_candidate(false).expect("released");
        leads(&substitute);
        broken.set_candidate(true).expect("it runs");
        wait_until(|| {
            group_status(&electors.0, &electors.1)
                .expect("it answers")
                .standbys
                .iter()
                .any(|it| it.has_failed)
        });
        succeeds(&electors.add(-1), &[broken], || stop(&substitute))
    }
    on_both_stores!(case);
}

#[test]
fn a_better_standby_that_answers_but_never_wins_is_passed_over_after_two_reservations() {
    let server = Server::start();
    let electors = Electors::new(&as_user(&server, &rights()));
    // By this time it has been seen since any reservation began.
    let seen = (UNIX_EPOCH.elapsed().expect("after 1970") + 2 * CAP).as_millis();
    let (entry, rank) = (format!("{seen} 600000 best"), format!("6553509223372036854775809 {seen} best"));
    server.command(&[
        "HSET",
        &term_of(&key_of(&electors.1)),
        "standby:0",
        &entry,
        "standby:0:rank",
        &rank,
        "ranked",
        "1",
    ]);
    let from = Instant::now();
    leads(&electors.add(0));
    assert!(from.elapsed() >= 2 * RESERVATION - MS);
}

#[test]
fn a_preferred_instance_that_fails_after_each_restart_does_not_keep_the_job_from_the_others() {
    fn case(electors: &Electors<impl LeaseStore + Clone>) -> bool {
        let (mut broken, healthy) = (electors.add(1), electors.add(0));
        wait_until(|| {
            let restarted = electors.add(1);
            leads(&broken).fail("as planned");
            wait_until(|| restarted.is_leader() || healthy.is_leader());
            broken = restarted;
            healthy.is_leader()
        });
        true
    }
    on_both_stores!(case);
}

#[test]
fn a_preferred_instance_that_exits_after_each_promotion_does_not_keep_the_job_from_the_others() {
    fn case(electors: &Electors<impl LeaseStore + Clone>) -> bool {
        let (mut broken, healthy) = (electors.add(1), electors.add(0));
        wait_until(|| {
            broken = electors.add(1);
            wait_until(|| broken.is_leader() || healthy.is_leader());
            healthy.is_leader()
        });
        true
    }
    on_both_stores!(case);
}

#[test]
fn a_preferred_instance_leads_although_it_returns_from_an_outage_last() {
    let server = Server::start();
    let (key, proxies) = (key_of("job"), [(); 2].map(|()| Proxy::to(&server)));
    server.command(&["SET", &key, "a Go instance", "PX", "120000"]);
    let [other, preferred] = [0, 1].map(|at| {
        joined(
            Elector::builder(store_at(&proxies[at].url()), "job").ttl(LONG).wait(20 * MS).priority(at as i64),
        )
    });
    for proxy in &proxies {
        proxy.refuse(true);
        proxy.reset_all();
    }
    wait_until(|| [&other, &preferred].iter().all(|it| it.status().counters.errors > 3));
    server.command(&["DEL", &key]);
    let from = Instant::now();
    proxies[0].refuse(false);
    std::thread::sleep(3 * RESERVATION);
    proxies[1].refuse(false);
    wait_until(|| other.is_leader() || preferred.is_leader());
    assert!(preferred.is_leader() || from.elapsed() >= 4999 * MS);
}

#[test]
fn a_failed_command_counts_as_a_failed_term() {
    let server = Server::start();
    for mode in ["--priority=1", "--every=1s"] {
        let (url, group) = (server.url(), unique_group("command"));
        let _run = Process::capture(&mut taskrunner(&[
            "run", "--group", &group, "--redis", &url, mode, "--", "false",
        ]));
        wait_until(|| group_status(&store_at(&url), &group).expect("it answers").last_failure.is_some());
    }
}

#[test]
fn after_an_expiry_the_first_to_notice_wakes_the_best() {
    let server = Server::start();
    wait_until(|| {
        let electors = Electors::new(&as_user(&server, &rights()));
        let key = key_of(&electors.1);
        server.command(&["SET", &key, "a Go instance", "PX", "120000"]);
        let (best, eager) = (electors.add(1), joined(electors.builder(0).wait(10 * MS)));
        expect_listeners(&mut server.admin(), &key, 2);
        succeeds(&best, &[eager], || _ = server.command(&["PEXPIRE", &key, "1"]))
    });
}

#[test]
fn a_release_wakes_a_listening_standby_first_and_then_publishes_the_bare_token() {
    let server = Server::start();
    let electors = Electors::new(&as_user(&server, &rights()));
    let [leader, next, gone] = [0; 3].map(|priority| electors.add(priority));
    stop(&gone);
    let (mut admin, key, token) = (server.admin(), leader.key(), leads(&leader).token().to_string());
    let channels = [format!("{key}:{}:wake", next.id()), format!("{key}:wake")];
    expect_listeners(&mut admin, &format!("{key}:{}", gone.id()), 0);
    expect_listeners(&mut admin, &format!("{key}:{}", next.id()), 1);
    channels.iter().for_each(|channel| _ = admin.command(&["SUBSCRIBE", channel]));
    stop(&leader);
    for channel in &channels {
        let message = admin.read().expect("a message");
        assert_eq!(Vec::from_iter(message.list().iter().map(Reply::text)), ["message", channel, &token]);
    }
    leads(&next);
}

#[test]
#[ignore = "slow"]
fn a_rolling_deploy_with_a_rising_priority_changes_the_leader_once() {
    let (server, mut random) = (Server::start(), StdRng::seed_from_u64(1));
    let electors = Electors::new(&as_user(&server, &rights()));
    let mut instances = [0; 5].map(|priority| electors.add(priority));
    let terms = || history(&electors.0, &electors.1).expect("it answers").terms.len();
    for build in 1..=20 {
        let (before, mut longest) = (terms(), Duration::ZERO);
        instances.shuffle(&mut random);
        for at in 0..5 {
            let (old, from) = (std::mem::replace(&mut instances[at], electors.add(build)), Instant::now());
            stop(&old);
            wait_until(|| instances.iter().any(Elector::is_leader));
            longest = longest.max(from.elapsed());
        }
        assert!(
            terms() == before + 1 || longest >= RESERVATION,
            "deploy {build}: {} terms",
            terms() - before
        );
    }
}

#[test]
fn resign_hands_over_to_the_named_standby_or_says_who_has_won() {
    let server = Server::start();
    let resign = |stops_first: bool| {
        let electors = Electors::new(&as_user(&server, &rights()));
        let [leader, best, named] = [("old", 0), ("best", 9), ("named", -9)]
            .map(|(name, priority)| joined(electors.builder(priority).name(name)));
        if stops_first {
            stop(&named);
        }
        let mut command = Process::capture(&mut taskrunner(&[
            "resign",
            "--group",
            &electors.1,
            "--redis",
            &server.url(),
            "--to",
            "named",
        ]));
        command.prints("asked old/");
        prompt_renewal(&mut server.admin(), leader.key(), if stops_first { 2 } else { 3 });
        let winner = if stops_first { &best } else { &named };
        match (command.exit_code(), command.printed()) {
            (code, text)
                if code == i32::from(stops_first) && text.contains(&format!("{} leads now", winner.id())) =>
            {
                Ok(())
            }
            other => Err(other),
        }
    };
    eventually(CAP, || resign(false));
    eventually(CAP, || resign(true));
}

#[test]
fn resign_refuses_an_unknown_or_ambiguous_name_and_lists_the_standbys() {
    let server = Server::start();
    let electors = Electors::new(&as_user(&server, &rights()));
    let [leader, one, two] = ["web", "web", "other"].map(|name| joined(electors.builder(0).name(name)));
    let resign =
        |name| taskrunner(&["resign", "--group", &electors.1, "--redis", &server.url(), "--to", name]);
    for name in ["web", "we", ""] {
        let message = refused(resign(name));
        assert!(message.contains(one.id()) && message.contains(two.id()), "{message}");
    }
    assert!(run(&mut resign(leader.id())).stdout.ends_with(b"leads already\n"));
    assert_eq!(server.command(&["HGET", &term_of(leader.key()), "resign"]), Reply::Nil);
    assert_eq!(follows(&one), leader.id());
}

#[test]
fn the_priorities_of_campaign_and_run_are_listed() {
    let server = Server::start();
    let electors = Electors::new(&as_user(&server, &rights()));
    let (_leader, url) = (electors.add(0), server.url());
    let campaign = Campaign::start(&electors.1, &url, &["--priority", "-3"]);
    wait_until_following(&campaign);
    let command = |args: &[&str]| {
        taskrunner(&[&[args[0], "--group", &electors.1, "--redis", &url], &args[1..]].concat())
    };
    let _run = Process::capture(&mut command(&["run", "--priority", "7", "--", "true"]));
    wait_until(|| {
        group_status(&store_at(&url), &electors.1)
            .expect("it answers")
            .metrics()
            .contains(",priority=\"7\"} 1")
    });
    for (format, expected) in [("text", "(priority -3, seen"), ("json", "\"priority\":-3")] {
        let output = run(&mut command(&["status", "--format", format]));
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}
