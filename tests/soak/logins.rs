//! Tokens expire under a job of `every` and a task queue, which have default options. Each refresh is slow.

#![allow(clippy::print_stderr, reason = "the test prints its measurements")]

mod lifetimes;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use harness::electors::{MS, side_by_side};
use harness::tokens::{TOKEN_PREFIX, TOPOLOGIES, TokenServers, Topology, token};
use harness::{BULK_CAP, eventually, in_own_process_within, rounds, wait_until};
use log::{LevelFilter, Log, Metadata, Record};
use taskrunner::election::{Elector, Event, RedisStore};
use taskrunner::runner::{Client, Context, ErrorKind, Task, TaskRunner};

/// Longer than a refresh, during which no run can start.
const PERIOD: Duration = Duration::from_secs(3);
/// No multiple of the period or the renewal interval, so that expiries hit all their phases.
const TOKEN_LIFETIME: Duration = Duration::from_millis(4300);
/// How long the refreshes take, in turn.
const REFRESH_MS: [u32; 5] = [1200, 1500, 600, 1500, 100];
const DISPATCH_INTERVAL: Duration = Duration::from_millis(100);

#[test]
fn the_work_goes_on_while_tokens_expire() {
    in_own_process_within(4 * BULK_CAP, || {
        without_tokens_in_the_log(|| side_by_side(TOPOLOGIES, expire_tokens));
        let lines = LOG.0.lock().expect("no panic");
        assert!(lines.iter().any(|line| line.contains("credentials")), "the log mentions no refresh");
    });
}

/// Runs a test, and checks that no line of any level has a token. It needs a process of its own.
fn without_tokens_in_the_log(test: fn()) {
    log::set_logger(&LOG).expect("the process has no other logger");
    log::set_max_level(LevelFilter::Trace);
    test();

    let lines = LOG.0.lock().expect("no panic");
    assert!(!lines.is_empty());
    assert_eq!(lines.iter().find(|line| line.contains(TOKEN_PREFIX)), None);
    eprintln!("logins: no token in {} log lines", lines.len());
}

fn expire_tokens(topology: Topology) {
    let expiries = rounds(30, 3);
    let servers = TokenServers::start(topology);
    let issued = Arc::new(AtomicU32::new(0));
    let work = Arc::new(Mutex::new(Work::default()));
    let instances = [(); 2].map(|()| start_instance(&slow_store(&servers, &issued), &work));
    let client = Client::builder(slow_store(&servers, &issued), "tasks").connect().expect("good options");
    wait_until(|| !work.lock().expect("no panic").periods.is_empty());

    let observer = Elector::builder(slow_store(&servers, &issued), "timer")
        .candidate(false)
        .start()
        .expect("good options");
    let events = observer.events();
    wait_until(|| observer.status().leader.is_some());

    let mut accepted = BTreeSet::new();
    let mut errors = Vec::new();
    thread::scope(|scope| {
        let expiring = scope.spawn(|| {
            for _ in 0..expiries {
                issued.fetch_add(1, Ordering::SeqCst);
                servers.expire_token();
                let expired_at = Instant::now();
                observer.current_leader().expect("it waits for the refresh");
                thread::sleep(TOKEN_LIFETIME.saturating_sub(expired_at.elapsed()));
            }
        });
        for number in (0..).take_while(|_| !expiring.is_finished()) {
            thread::sleep(DISPATCH_INTERVAL);
            if let Err(error) = task().dispatch(&client, &number) {
                errors.push(error);
            } else {
                accepted.insert(number);
            }
        }
    });

    // A task whose delivery was cut off may have to be reclaimed.
    let last_period = period_of(SystemTime::now());
    eventually(BULK_CAP, || {
        let work = work.lock().expect("no panic");
        let missing = accepted.difference(&work.tasks).count();
        if missing == 0 && work.periods.last() >= Some(&last_period) {
            Ok(())
        } else {
            Err((topology, missing))
        }
    });
    let Work { periods, terms, .. } = work.lock().expect("no panic").clone();
    drop(instances);
    eprintln!(
        "logins: {topology:?}: {expiries} expiries, {} runs in {} terms, {} tasks accepted and run, {} dispatches failed",
        periods.len(),
        terms.len(),
        accepted.len(),
        errors.len(),
    );

    assert!(servers.has_refused(), "{topology:?}: no expired token was tried");
    assert!(periods.windows(2).all(|pair| pair[1] == pair[0] + 1), "{topology:?}: {periods:?}");
    let is_refusal =
        |event: &Event| matches!(event, Event::Error(error) if error.to_string().contains("WRONGPASS"));
    let refusal = events.try_iter().find(is_refusal);
    assert!(refusal.is_none(), "{topology:?}: {refusal:?}");
    // The server may close a connection while a dispatch or a renewal is in flight. That is rare, and no fault of the refresh.
    assert!(errors.iter().all(|error| error.kind() == ErrorKind::Unknown), "{topology:?}: {errors:?}");
    assert!(errors.len() <= 3 && terms.len() <= 2, "{topology:?}: {errors:?}, {terms:?}");
}

/// What the instances have done.
#[derive(Clone, Default)]
struct Work {
    /// The period of each run, in order.
    periods: Vec<u64>,
    /// The fencing tokens of the runs.
    terms: BTreeSet<u64>,
    tasks: BTreeSet<u32>,
}

fn start_instance(store: &RedisStore, work: &Arc<Mutex<Work>>) -> (Elector, TaskRunner) {
    let of_job = Arc::clone(work);
    let elector = Elector::builder(store.clone(), "timer").every(PERIOD, move |leadership| {
        let mut work = of_job.lock().expect("no panic");
        work.periods.push(period_of(leadership.due().expect("a run has a due time")));
        work.terms.insert(leadership.token());
        Ok(())
    });
    let of_task = Arc::clone(work);
    let runner = TaskRunner::builder(store.clone(), "tasks").task(task(), move |_: &Context, number: u32| {
        of_task.lock().expect("no panic").tasks.insert(number);
        Ok::<(), std::io::Error>(())
    });
    (elector.start().expect("good options"), runner.start().expect("good options"))
}

/// A store whose function caches its token, and fetches the next one only when that has expired.
fn slow_store(servers: &TokenServers, issued: &Arc<AtomicU32>) -> RedisStore {
    let issued = Arc::clone(issued);
    let cached = AtomicU32::new(0);
    servers.store().with_credentials(move || {
        let number = issued.load(Ordering::SeqCst);
        if cached.load(Ordering::SeqCst) != number {
            thread::sleep(REFRESH_MS[number as usize % REFRESH_MS.len()] * MS);
            cached.store(number, Ordering::SeqCst);
        }
        Ok(token(number))
    })
}

fn task() -> Task<u32> {
    Task::new("note")
}

fn period_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).expect("a time after 1970").as_secs() / PERIOD.as_secs()
}

/// Keeps the lines of all levels.
struct FullLog(Mutex<Vec<String>>);

static LOG: FullLog = FullLog(Mutex::new(Vec::new()));

impl Log for FullLog {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        self.0.lock().expect("no panic").push(record.args().to_string());
    }

    fn flush(&self) {}
}
