//! What the buttons do, with `--allow-changes`.

use taskrunner::runner::{DeadLetterFilter, Schedule};

use super::{MAIN, serve};
use crate::frozen::setup::jobs::{scheduled_job, wait_for_effect};
use crate::frozen::setup::queues::{Indexer, Shop};
use crate::frozen::setup::{HOUR, KEY, candidate, instance, succeed};
use crate::harness::{Browser, LIMIT, Redis, wait_until};

/// Presses a button, and follows the redirect.
#[track_caller]
fn press(browser: &mut Browser, page: &str, action: &str) {
    let response = browser.submit(page, action);
    assert_eq!(response.status, 303);
    browser.open(response.header("Location").expect("a redirect"), "");
}

#[test]
fn tasks_are_retried_cancelled_and_purged() {
    let shop = Shop::open();
    let ((mut browser, _dashboard), client) = (serve(&shop.redis, "--allow-changes"), shop.runner.client());
    let task = |id| client.inspector().task("queue", id).expect("a readable queue");
    let failing = format!("tasks?{MAIN}&state=failing&task=flaky");
    for (action, attempts) in
        [(&*format!("retry?{MAIN}&id"), 2), (&format!("retry-all?{MAIN}&task=flaky"), 3)]
    {
        press(&mut browser, &failing, action);
        wait_until(|| {
            client.failing(1).expect("a readable queue").iter().any(|task| task.attempts == attempts)
        });
    }
    press(&mut browser, &format!("cancel?{MAIN}&id={}", shop.failing), "cancel?id");
    wait_until(|| task(&shop.failing).is_none());
    press(&mut browser, &format!("purge?{MAIN}&state=delayed"), "purge?state=delayed&count=1");
    wait_until(|| task(&shop.delayed).is_none());
    for (action, is_paused) in [("pause", true), ("resume", false)] {
        press(&mut browser, &format!("queue?{MAIN}"), &format!("{action}?{MAIN}"));
        wait_until(|| client.stats().is_ok_and(|stats| stats.is_paused == is_paused));
    }
}

#[test]
fn dead_letters_are_requeued_and_deleted() {
    let shop = Shop::open();
    let ((mut browser, _dashboard), client) = (serve(&shop.redis, "--allow-changes"), shop.runner.client());
    let newest = || {
        client
            .dead_letters(&DeadLetterFilter::all(), 1)
            .expect("a readable queue")
            .pop()
            .map(|letter| letter.id)
    };
    let by_cause = browser.link(&format!("dead?{MAIN}"), "requeue?task=doomed&pattern");
    for (page, action) in
        [(&*format!("tasks?{MAIN}&state=dead"), "requeue?letter"), (&by_cause, "requeue?task&pattern&up_to")]
    {
        let before = newest();
        press(&mut browser, page, action);
        wait_until(|| newest().is_some_and(|id| Some(id) != before));
    }
    press(&mut browser, &format!("delete?{MAIN}"), "delete?up_to");
    wait_until(|| newest().is_none());
}

#[test]
fn the_matches_of_a_search_are_retried_and_cancelled() {
    let indexer = Indexer::open();
    let ((mut browser, _dashboard), client) =
        (serve(&indexer.redis, "--allow-changes"), indexer.runner.client());
    let mut confirm = |action| {
        let confirmation =
            browser.link(&browser.open("search?q=lovelace", &indexer.failing).location, action);
        press(&mut browser, &confirmation, action);
    };
    confirm("retry-matches");
    wait_until(|| client.failing(1).expect("a readable queue").iter().any(|task| task.attempts == 2));
    confirm("cancel-matches");
    wait_until(|| client.stats().is_ok_and(|it| (it.failing, it.limited) == (0, 1)));
}

#[test]
fn a_schedule_is_paused_run_and_resumed() {
    let redis = Redis::start();
    let schedule = Schedule::every(HOUR).name("hourly");
    let runner = instance(&redis)
        .task("report", succeed)
        .periodic("report", &7, schedule)
        .start()
        .expect("valid options");
    let (mut browser, _dashboard) = serve(&redis, "--allow-changes");
    for (action, paused, runs) in [("pause", true, 0), ("run", true, 1), ("resume", false, 1)] {
        press(&mut browser, &format!("queue?{MAIN}"), &format!("{action}-schedule?{MAIN}&schedule=hourly"));
        wait_until(|| {
            runner.client().schedules().expect("a readable queue")[0].paused == paused
                && runner.activity().done >= runs
        });
    }
}

#[test]
fn a_job_is_paused_resumed_run_and_aborted() {
    let (redis, page) = (Redis::start(), "election?group=example");
    let (_job, (mut browser, _dashboard)) = (scheduled_job(&redis), serve(&redis, "--allow-changes"));
    for request in ["pause", "resume", "run", "abort"] {
        let action = format!("{request}-job?group=example");
        let form = if request == "abort" { browser.link(page, &action) } else { page.to_owned() };
        press(&mut browser, &form, &action);
        wait_for_effect(&redis, request);
    }
}

#[test]
fn the_leader_is_asked_to_resign() {
    let redis = Redis::start();
    let elector = candidate(redis.url()).start().expect("valid options");
    elector.wait_for_leadership(LIMIT).expect("a term");
    let (mut browser, _dashboard) = serve(&redis, "--allow-changes");
    let refused = browser.submit_with("resign?group=example", "resign?leader", &["csrf=wrong"]);
    assert_eq!(refused.status, 403);
    press(&mut browser, "resign?group=example", "resign?group=example&leader");
    // The leader would notice only at its next renewal.
    wait_until(|| {
        redis.command(&format!("HEXISTS {{{KEY}}}:term resign")) == Some(1) || !elector.is_leader()
    });
}
