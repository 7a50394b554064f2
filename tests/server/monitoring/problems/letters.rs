//! Many dead letters with several errors.

use std::time::{Duration, UNIX_EPOCH};

use harness::dashboard::Dashboard;
use harness::{CAP, Proxy};
use taskrunner::election::RedisStore;
use taskrunner::runner::{Monitor, Problem, ProblemKind, Queue};

use super::{HOUR, Shop};

/// A letter's group, task and error.
type Letter<'a> = [&'a str; 3];

impl Shop {
    /// Replaces a queue's dead letters with ones from half an hour ago. The oldest comes first.
    fn set_letters(&self, queue: &str, letters: &[Letter<'_>]) {
        let runner = self.instance().queue(Queue::named(queue)).start().expect("it starts");
        self.wait_until(|stats| stats.leader.is_some());
        runner.stop(CAP).expect("it stops");

        let key = format!("shop:{queue}:dead");
        let first_ms = (UNIX_EPOCH.elapsed().expect("a time") - HOUR / 2).as_millis();
        let mut admin = self.server.admin();
        admin.command(&["DEL", &key]);
        for (ms, [group, task, error]) in (first_ms..).zip(letters) {
            let id = format!("{ms}-0");
            let message = format!(r#"{{"task_name":"{task}","payload":1}}"#);
            let error = format!("{error} for order {ms}");
            let fields = ["payload", &message, "id", &id, "attempts", "1", "group", group, "error", &error];
            admin.command(&[&["XADD", &key, &id], &fields[..]].concat()).text();
        }
    }
}

fn problems_at(url: &str) -> Vec<Problem> {
    Monitor::new(RedisStore::open(url).expect("a URL")).snapshot().expect("a snapshot").problems()
}

fn mails(error: &str, count: usize) -> Vec<Letter<'_>> {
    vec![["shop", "mail", error]; count]
}

#[test]
#[ignore = "slow"]
fn a_long_search_for_outages_makes_no_queue_unreadable() {
    let shop = Shop::new();
    let names = Vec::from_iter((0..10).map(|number| format!("task-{number}")));
    let errors = [&["HTTP 503"; 310][..], &["timeout"; 10]].concat();
    let letters = errors.iter().flat_map(|&error| names.iter().map(move |name| ["shop", name, error]));
    shop.set_letters("queue", &Vec::from_iter(letters));
    // Queues are read in the order of their names.
    shop.set_letters("urgent", &mails("HTTP 503", 1));

    // Ten searches of 30 reads then take longer than a group's 4 s.
    let proxy = Proxy::to(&shop.server);
    proxy.delay_replies(Duration::from_millis(15));
    let problems = problems_at(&proxy.url());
    let kinds = Vec::from_iter(problems.iter().map(|problem| problem.kind));
    assert_eq!(kinds, [ProblemKind::DeadLetters; 11], "{problems:?}");

    shop.server.command(&["SET", "shop:queue:dead", "not a stream"]);
    assert_eq!(problems_at(&shop.server.url())[0].kind, ProblemKind::Unreadable);
}

#[test]
fn the_most_frequent_error_is_named_unless_it_is_the_latest() {
    let shop = Shop::new();
    let down = |count| mails("HTTP 503", count);
    let bad = |count| mails("no such address", count);
    for (letters, count) in [
        ([down(500), bad(1)], Some(500)),
        // A read has 100 letters.
        ([down(151), bad(150)], Some(151)),
        // The newest 1,000 and the oldest 100 overlap.
        ([down(1020), bad(1)], Some(1020)),
        ([down(150), bad(150)], None),
        ([vec![["audit", "mail", "HTTP 503"]; 300], bad(1)], None),
        ([vec![["shop", "sync", "HTTP 503"]; 300], bad(1)], None),
    ] {
        shop.set_letters("queue", &letters.concat());
        let mut problems = problems_at(&shop.server.url()).into_iter();
        let Problem { cause, error, .. } =
            problems.find(|it| it.kind == ProblemKind::DeadLetters).expect("a problem");
        assert!(error.is_some_and(|error| error.contains("no such address")));
        assert_eq!(cause.contains("HTTP 503"), count.is_some(), "{cause}");
        assert!(
            count.is_none_or(|count| cause.replace(',', "").contains(&format!("At least {count} "))),
            "{cause}"
        );
    }
}

#[test]
fn a_dashboard_that_hides_payloads_hides_them_in_the_most_frequent_error() {
    let shop = Shop::new();
    shop.set_letters(
        "queue",
        &[mails("could not read the payload: hunter", 2), mails("timeout", 1)].concat(),
    );
    Dashboard::start(&shop.server.url(), None, &[]).shows("/", &["hunter"]);
    let hiding = Dashboard::start(&shop.server.url(), None, &["--hide-payloads"]);
    assert!(!hiding.shows("/", &["could not read the payload"]).text.contains("hunter"));
}
