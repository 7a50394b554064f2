//! Short terms end in `step_down()`: the round is done, or the leader cannot work. Preferred instances get nearly all terms, and
//! no problem is raised. But after five in a row, a standby gets a term.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use harness::electors::{LONG, leads};
use harness::{CAP, Gate, Server, eventually, unique_group, wait_until};
use taskrunner::election::{Elector, Leadership, LeaseStore, MemoryStore, RedisStore, group_status, history};
use taskrunner::runner::Monitor;

use crate::connections::logins::{rights, set_user};

/// How long a better standby has to answer. A machine that stalls for longer can give a term to anybody.
const RESERVATION: Duration = Duration::from_millis(250);

/// Instances whose terms the test ends. Each contends again at once.
struct Electors<S> {
    store: S,
    group: String,
    instances: Vec<Elector>,
    /// The instance of each term so far.
    leaders: Arc<Mutex<Vec<usize>>>,
}

impl<S: LeaseStore + Clone> Electors<S> {
    fn start(store: &S, priorities: &[i64]) -> Self {
        let (group, leaders) = (unique_group("rounds"), Arc::<Mutex<Vec<usize>>>::default());
        let start = |(number, priority): (usize, &i64)| {
            let leaders = Arc::clone(&leaders);
            let builder = Elector::builder(store.clone(), &group).ttl(LONG).wait(LONG).priority(*priority);
            let builder = builder.on_promote(move |_| leaders.lock().expect("no panic").push(number));
            let elector = builder.start().expect("good options");
            wait_until(|| elector.status().leader.is_some());
            elector
        };
        let instances = priorities.iter().enumerate().map(start).collect();
        Self { store: store.clone(), group, instances, leaders }
    }

    /// The leader of this term, counted from 0, once all others stand by.
    fn leader(&self, term: usize) -> usize {
        let leader =
            eventually(CAP, || self.leaders.lock().expect("no panic").get(term).copied().ok_or(term));
        let standbys = || group_status(&self.store, &self.group).expect("it answers").standbys.len();
        wait_until(|| standbys() == self.instances.len() - 1);
        leader
    }

    /// Lets each leader step down until `is_last` says otherwise. Returns the leaders, unless the machine has stalled.
    fn play(&self, is_last: impl Fn(&[usize]) -> bool) -> Option<Vec<usize>> {
        let mut leaders = vec![self.leader(0)];
        while !is_last(&leaders) {
            let (leader, from) = (&self.instances[leaders[leaders.len() - 1]], Instant::now());
            leader.set_candidate(false).expect("it steps down");
            wait_until(|| self.leaders.lock().expect("no panic").len() > leaders.len());
            if from.elapsed() >= RESERVATION {
                return None;
            }
            leader.set_candidate(true).expect("it runs");
            leaders.push(self.leader(leaders.len()));
        }
        Some(leaders)
    }
}

/// A store with the minimal ACL.
fn store_on(server: &Server) -> RedisStore {
    set_user(server, "svc", &rights());
    RedisStore::open(&server.url().replace("//", "//svc:svc@")).expect("a good URL")
}

#[test]
#[ignore = "slow"]
fn a_program_that_works_in_rounds_loses_one_term_in_twenty_and_raises_no_problem() {
    fn case(store: &(impl LeaseStore + Clone)) {
        let leaders = eventually(4 * CAP, || {
            Electors::start(store, &[1, 1, 0, 0, -1])
                .play(|leaders| leaders.len() == 27)
                .ok_or("it has stalled")
        });
        let lost = leaders.iter().enumerate().filter(|(_, leader)| **leader > 1).map(|(term, _)| term);
        assert_eq!(Vec::from_iter(lost), [5, 25]);
    }
    let server = Server::start();
    case(&store_on(&server));
    case(&MemoryStore::new());

    let electors = eventually(4 * CAP, || {
        let electors = Electors::start(&store_on(&server), &[1, 1, 0]);
        electors.play(|leaders| leaders.len() == 12).map(|_| electors).ok_or("it has stalled")
    });
    let monitor = Monitor::new(RedisStore::open(&server.url()).expect("a good URL"));
    let problems = monitor.snapshot_of(&electors.group).expect("it answers").problems();
    assert!(problems.iter().all(|problem| problem.group.is_none()), "{problems:?}");
}

#[test]
fn a_healthy_standby_leads_after_five_terms_of_preferred_instances_that_cannot_work() {
    fn case(store: &(impl LeaseStore + Clone)) {
        // Until one of many has led twice, they look like a deploy.
        for (priorities, terms) in
            [(&[1, 1, 0][..], 5..=5), (&[2, 1, 0], 5..=5), (&[1, 1, 1, 1, 1, 1, 1, 0], 5..=8)]
        {
            let healthy = priorities.len() - 1;
            let is_last = |leaders: &[usize]| leaders.contains(&healthy) || leaders.len() > 9;
            let leaders = eventually(4 * CAP, || {
                Electors::start(store, priorities).play(is_last).ok_or("it has stalled")
            });
            assert!(terms.contains(&(leaders.len() - 1)), "{priorities:?}: {leaders:?}");
        }
    }
    let server = Server::start();
    case(&store_on(&server));
    case(&MemoryStore::new());
}

#[test]
#[ignore = "slow"]
fn a_deploy_that_drains_each_leader_gives_no_term_to_a_lower_priority() {
    fn case(store: &(impl LeaseStore + Clone)) -> bool {
        let mut electors = Electors::start(store, &[1, 1, 1, 1, 1, 1, 0]);
        let backup = electors.instances.pop().expect("the last one");
        let from = Instant::now();
        for _ in 1..electors.instances.len() {
            let leader = electors.instances.iter().position(Elector::is_leader).expect("a leader");
            electors.instances.swap_remove(leader).set_candidate(false).expect("it is drained");
            wait_until(|| electors.instances.iter().chain([&backup]).any(Elector::is_leader));
            if backup.is_leader() {
                assert!(from.elapsed() >= RESERVATION, "the backup leads");
                return false;
            }
        }
        true
    }
    let server = Server::start();
    wait_until(|| case(&store_on(&server)));
    wait_until(|| case(&MemoryStore::new()));
}

/// Real leader work, whose `step_down()` pauses its instance for one `wait`.
#[test]
#[ignore = "slow"]
fn a_healthy_standby_leads_while_preferred_instances_wait_for_their_database_and_step_down() {
    let server = Server::start();
    let builder = || Elector::builder(server.url(), "invoices").ttl(LONG).wait(Duration::from_millis(50));
    let (gate, url) = (Gate::new(), server.url());
    let preferred = [(); 2].map(|()| {
        let gate = gate.clone();
        let work = move |leadership: Leadership| {
            gate.pass()?;
            leadership.step_down();
            Ok(())
        };
        builder().priority(1).lead(work).start().expect("good options")
    });
    wait_until(|| preferred.iter().any(Elector::is_leader));
    let healthy = builder().start().expect("good options");

    for term in 1..=5 {
        // Only a machine that stalls lets it lead sooner.
        if healthy.is_leader() {
            break;
        }
        gate.hold(|| wait_until(|| group_status(&url, "invoices").expect("it answers").standbys.len() == 2));
        wait_until(|| history(&url, "invoices").expect("it answers").terms.len() > term);
        wait_until(|| preferred.iter().chain([&healthy]).any(Elector::is_leader));
    }
    leads(&healthy);
}
