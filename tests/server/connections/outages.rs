//! An outage makes an instance quieter, whether Redis is down or a service that the job needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use harness::electors::{LONG, MS, builder, expect_listeners, leads, term_of};
use harness::warnings::warnings;
use harness::{Server, in_own_process, wait_until};
use taskrunner::election::{Builder, Shards, ShardsBuilder};

fn feeds(url: &str, count: usize) -> ShardsBuilder {
    Shards::builder(url, "feeds", (0..count).map(|number| format!("feed {number}")))
}

/// A group whose job fails at once in every term.
#[derive(Clone, Default)]
struct FailingJob {
    terms: Arc<AtomicU64>,
}

impl FailingJob {
    fn fail(&self) -> taskrunner::election::WorkResult {
        self.terms.fetch_add(1, Ordering::Relaxed);
        Err("the database is down".into())
    }

    fn elector(&self, url: &str) -> Builder {
        let job = self.clone();
        builder(url, "failing").ttl(LONG).wait(50 * MS).lead(move |_| job.fail())
    }

    fn shards(&self, url: &str) -> ShardsBuilder {
        let job = self.clone();
        feeds(url, 30).ttl(LONG).wait(50 * MS).lead(move |_, _| job.fail())
    }

    fn terms(&self) -> u64 {
        self.terms.load(Ordering::Relaxed)
    }

    /// Waits for at least this many further terms, and returns how many there were.
    fn fails(&self, times: u64) -> u64 {
        let before = self.terms();
        wait_until(|| self.terms() >= before + times);
        self.terms() - before
    }
}

#[test]
fn failing_shards_send_each_script_only_at_first() {
    let (server, job) = (Server::start(), FailingJob::default());
    let mut admin = server.admin();
    let _shards = job.shards(&server.url()).start().expect("good options");
    job.fails(150);

    let in_full = admin.calls("eval");
    job.fails(150);
    // A rare script, such as that of a renewal, may be needed for the first time only now.
    let later = admin.calls("eval") - in_full;
    assert!(later < 10, "{later} scripts were sent in full");
}

#[test]
fn a_failure_is_recorded_before_its_release_on_a_server_that_has_lost_its_scripts() {
    let server = Server::start();
    let mut admin = server.admin();
    let failing = builder(&server.url(), "order").ttl(LONG).wait(10 * MS).start().expect("good options");
    for _ in 0..3 {
        let leadership = leads(&failing);
        leadership.fail("the database is down");
        wait_until(|| leads(&failing).token() > leadership.token());
    }

    // Another group brings back the script of a release, but not that of a failure.
    assert_eq!(admin.command(&["SCRIPT", "FLUSH"]).text(), "OK");
    let other = builder(&server.url(), "other").ttl(LONG).start().expect("good options");
    leads(&other);
    other.stop().expect("released");

    let mut commands = server.monitor(harness::CAP);
    leads(&failing).fail("the cache is down");
    let is_write = |line: &String| line.contains("the cache is down") && line.contains("HSET");
    let first = commands.find(|line| is_write(line) || line.contains("\"DEL\"")).expect("the term ends");
    assert!(is_write(&first) && first.contains(&term_of(failing.key())), "{first}");
}

#[test]
#[ignore = "slow"]
fn electors_whose_job_keeps_failing_keep_their_subscriptions() {
    let (server, job) = (Server::start(), FailingJob::default());
    let mut admin = server.admin();
    let electors = Vec::from_iter((0..10).map(|_| job.elector(&server.url()).start().expect("good options")));
    expect_listeners(&mut admin, electors[0].key(), 10);

    let before = admin.calls("subscribe");
    let terms = job.fails(200);
    let subscriptions = admin.calls("subscribe") - before;
    assert!(subscriptions <= terms / 10, "{subscriptions} subscriptions in {terms} terms");
}

#[test]
fn shards_that_keep_failing_are_logged_once_and_on_error_gets_every_failure() {
    in_own_process(|| {
        let (logged, server) = (warnings(), Server::start());
        let (job, errors) = (FailingJob::default(), Arc::new(AtomicU64::new(0)));
        let counted = Arc::clone(&errors);
        let shards = job.shards(&server.url()).on_error(move |_, error| {
            if error.to_string().contains("the database is down") {
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });
        let shards = shards.start().expect("good options");
        job.fails(90);
        shards.stop().expect("released");

        assert_eq!(errors.load(Ordering::Relaxed), job.terms());
        assert_eq!(logged.with("the database is down").len(), 1, "{:#?}", logged.lock());
        assert_eq!(logged.with("demoted").len(), 1, "{:#?}", logged.lock());
    });
}
