//! The job of `Builder::every`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use taskrunner::election::{Elector, group_status};

use super::{HOUR, Shop};
use crate::support::electors::{LONG, MS, leads};
use crate::support::wait_until;

/// Starts an instance whose runs fail as often as the counter says.
fn start(shop: &Shop, wait: Duration, failures: &Arc<AtomicU32>) -> Elector {
    let failures = Arc::clone(failures);
    let job = move |_| match failures
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
    {
        Ok(_) => Err("no table of sales".into()),
        Err(_) => Ok(()),
    };
    Elector::builder(shop.server.url(), "report")
        .ttl(LONG)
        .wait(wait)
        .every(24 * HOUR, job)
        .start()
        .expect("good options")
}

#[test]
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
