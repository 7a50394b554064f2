//! The job of `Builder::every`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{LONG, MS, expire, leads, term_of};
use harness::{CAP, wait_until};
use taskrunner::election::{Elector, Leadership, WorkResult, group_status};

use super::{HOUR, Shop};

/// Starts an instance whose runs fail as often as the counter says.
fn start(shop: &Shop, wait: Duration, failures: &Arc<AtomicU32>) -> Elector {
    let failures = Arc::clone(failures);
    let job = move |_| match failures
        .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
    {
        Ok(_) => Err("no table of sales".into()),
        Err(_) => Ok(()),
    };
    Elector::builder(shop.server.url(), "report")
        .ttl(LONG)
        .wait(wait)
        .every(24 * HOUR, job)
        .retry_backoff(|_| Duration::ZERO)
        .start()
        .expect("good options")
}

#[test]
#[ignore = "slow"]
fn a_healthy_job_is_listed_with_its_runs_and_is_a_problem_only_without_a_leader() {
    let shop = Shop::new();
    let elector = start(&shop, LONG, &Arc::default());
    wait_until(|| group_status(&shop.server.url(), "report").expect("it answers").last_success.is_some());
    assert_eq!(shop.problems("").first(), None);
    let (_, groups, _) = shop.shell("taskrunner groups");
    assert!(groups.contains("succeeded") && groups.contains(" in "), "{groups}");
    let (_, history, _) = shop.shell("taskrunner history --group report");
    assert!(history.contains("succeeded"), "{history}");

    elector.stop().expect("a clean stop");
    shop.reports("no_leader", &["Group report", "critical"]);
    let _next = start(&shop, LONG, &Arc::default());
    shop.has_no_problem();
}

#[test]
fn one_failure_is_a_warning_and_a_job_that_keeps_failing_is_critical_until_it_succeeds() {
    let (shop, failures) = (Shop::new(), Arc::new(AtomicU32::new(u32::MAX)));
    let _paused = start(&shop, LONG, &failures);
    shop.reports("job_failed", &["no table of sales", "warning"]);

    let eager = start(&shop, 50 * MS, &failures);
    let problem = shop.reports("job_failed", &["no table of sales", "critical"]);
    shop.paste(problem["command"].as_str().expect("a command"));
    assert!(!problem.to_string().contains("output"), "{problem}");

    failures.store(0, Ordering::Relaxed);
    leads(&eager);
    shop.has_no_problem();
}

#[test]
#[ignore = "slow"]
fn a_job_that_is_interrupted_in_every_run_is_reported_and_one_that_a_deploy_interrupts_is_not() {
    let shop = Shop::new();
    let (began, runs) = unbounded();
    let builder = Elector::builder(shop.server.url(), "report").ttl(LONG).wait(10 * MS);
    let job = move |leadership: Leadership| {
        began.send(leadership.clone())?;
        Ok(leadership.sleep(LONG)?)
    };
    let _elector = builder.every(24 * HOUR, job).start().expect("good options");
    let mut run = runs.recv_timeout(CAP).expect("a run");
    let mut interrupt = |times| {
        for _ in 0..times {
            run.step_down();
            run = runs.recv_timeout(CAP).expect("it is repeated");
        }
    };

    interrupt(3);
    assert_eq!(shop.problems("").first(), None);
    interrupt(8);
    shop.reports("job_failed", &["was interrupted again", "critical"]);
}

#[test]
#[ignore = "slow"]
fn a_first_run_that_outlasts_two_periods_is_reported() {
    let shop = Shop::new();
    let builder = Elector::builder(shop.server.url(), "report").ttl(LONG);
    let elector = builder.every(HOUR, |it| Ok(it.sleep(LONG)?)).start().expect("good options");
    wait_until(|| group_status(&shop.server.url(), "report").expect("it answers").last_run.is_some());

    let term = term_of(elector.key());
    let stored = shop.server.command(&["HGET", &term, "last_run"]);
    for (minutes, is_reported) in [(110, false), (130, true)] {
        let mut words = Vec::from_iter(stored.text().split(' ').map(str::to_owned));
        words[3] = (words[3].parse::<u64>().expect("its start") - minutes * 60_000_000).to_string();
        shop.server.command(&["HSET", &term, "last_run", &words.join(" ")]);
        let problems = shop.problems("");
        assert_eq!(problems.iter().any(|it| it["kind"] == "long_run"), is_reported, "{problems:?}");
    }
}

/// Starts an instance with a backoff, and with a period that does not end during a test.
fn start_with_pause(shop: &Shop, pause: Duration, job: fn(Leadership) -> WorkResult) -> Elector {
    let builder = Elector::builder(shop.server.url(), "report").ttl(LONG).wait(10 * MS);
    builder.every(3650 * 24 * HOUR, job).retry_backoff(move |_| pause).start().expect("good options")
}

#[test]
#[ignore = "slow"]
fn during_a_backoff_the_failure_is_a_warning_and_groups_shows_the_next_try() {
    let shop = Shop::new();
    let elector = start_with_pause(&shop, HOUR + HOUR / 2, |_| Err("no table of sales".into()));
    shop.reports("job_failed", &["no table of sales", "warning", "It is retried in 1h"]);
    wait_until(|| elector.status().counters.promotions == 2);
    assert_eq!(shop.problems("").len(), 1);
    let (_, groups, _) = shop.shell("taskrunner groups");
    assert!(groups.contains("failed") && groups.contains("in 1h"), "{groups}");
}

#[test]
#[ignore = "slow"]
fn a_failure_whose_backoff_outlasts_the_period_is_critical() {
    let shop = Shop::new();
    let _elector = start_with_pause(&shop, Duration::MAX, |_| Err("no table of sales".into()));
    shop.reports("job_failed", &["critical", "Its backoff outlasts this period"]);
}

#[test]
#[ignore = "slow"]
fn a_run_that_has_lost_its_process_is_reported_with_its_next_try() {
    let shop = Shop::new();
    let lost = start_with_pause(&shop, HOUR, |it| Ok(it.sleep(LONG)?));
    wait_until(|| group_status(&shop.server.url(), "report").expect("it answers").last_run.is_some());
    expire(&mut shop.server.admin(), lost.key());
    let _next = start_with_pause(&shop, HOUR, |_| Ok(()));
    shop.reports("job_failed", &["was abandoned", "warning", "It is retried in"]);
}
