//! The dashboard's options, pages and actions. A page is only searched for the names and ids that it was given.

use std::fs;

use taskrunner::runner::{DeadLetterFilter, Schedule, Task};

use super::election::candidate;
use super::shop::{Shop, instance, succeed};
use super::{HOUR, KEY, shards};
use crate::harness::{Browser, LIMIT, Redis, http, http_address, http_with, wait_until};

const MAIN: &str = "group=example&queue=queue";

/// Returns a visitor of a new dashboard, and its process.
fn serve(redis: &Redis, options: &str) -> (Browser, impl Sized + use<>) {
    let address = http_address();
    (Browser::new(&address), redis.cli(format!("dashboard --listen {address} {options}")).spawn())
}

/// Presses a button, and follows the redirect.
#[track_caller]
fn press(browser: &mut Browser, page: &str, action: &str) {
    let response = browser.submit(page, action);
    assert_eq!(response.status, 303);
    browser.sees(response.header("Location").unwrap(), 200, "");
}

#[test]
fn the_pages_show_queues_and_tasks() {
    let shop = Shop::open();
    let (browser, _dashboard) = serve(&shop.redis, "");
    browser.sees("", 200, "example");
    browser.sees("election?group=example", 200, "example");
    browser.sees(&format!("queue?{MAIN}"), 200, "web-1");
    browser.sees(&browser.link(&format!("queue?{MAIN}"), "queue?span=day"), 200, "web-1");
    for (state, queue, id) in shop.tasks() {
        browser.sees(&format!("tasks?group=example&queue={queue}&state={state}"), 200, id);
        browser.sees(&format!("task?group=example&queue={queue}&id={id}"), 200, id);
    }
    let dead = format!("dead?{MAIN}");
    browser.sees(&browser.link(&dead, "dead?task=doomed&pattern"), 200, &shop.dead);
    browser.sees(&browser.link(&dead, "task?id&letter"), 200, &shop.dead);

    Task::<u32>::new("mail").queue("bulk").dispatch_many(shop.runner.client(), 0..200);
    let list = "tasks?group=example&queue=bulk&state=waiting";
    browser.sees(&browser.link(list, "tasks?after"), 200, "mail");
    let last = Task::<u32>::new("last").queue("bulk").dispatch(shop.runner.client(), &1).unwrap();
    browser.sees(&format!("{list}&task=last"), 200, &last);

    for page in ["no-such-page", "election?group=other", "queue?group=example&queue=other"] {
        browser.sees(page, 404, "");
    }
    browser.sees(&format!("purge?{MAIN}&state=delayed"), 403, "");
}

#[test]
fn the_page_of_a_sharded_group_shows_its_shards() {
    let redis = Redis::start();
    let _shards = shards::instance(redis.url(), &["globex"]).start().unwrap();
    let (browser, _dashboard) = serve(&redis, "");
    browser.sees("shards?group=example", 200, "globex");
}

#[test]
fn tasks_are_retried_cancelled_and_purged() {
    let shop = Shop::open();
    let ((mut browser, _dashboard), client) = (serve(&shop.redis, "--allow-changes"), shop.runner.client());
    let task = |id| client.inspector().task("queue", id).unwrap();
    let failing = format!("tasks?{MAIN}&state=failing&task=flaky");
    for (action, attempts) in
        [(&*format!("retry?{MAIN}&id"), 2), (&format!("retry-all?{MAIN}&task=flaky"), 3)]
    {
        press(&mut browser, &failing, action);
        wait_until(|| client.failing(1).unwrap().iter().any(|task| task.attempts == attempts));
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
    let newest = || client.dead_letters(&DeadLetterFilter::all(), 1).unwrap().pop().map(|letter| letter.id);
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
fn a_schedule_is_paused_run_and_resumed() {
    let redis = Redis::start();
    let schedule = Schedule::every(HOUR).name("hourly");
    let runner = instance(&redis).task("report", succeed).periodic("report", &7, schedule).start().unwrap();
    let (mut browser, _dashboard) = serve(&redis, "--allow-changes");
    for (action, paused, runs) in [("pause", true, 0), ("run", true, 1), ("resume", false, 1)] {
        press(&mut browser, &format!("queue?{MAIN}"), &format!("{action}-schedule?{MAIN}&schedule=hourly"));
        wait_until(|| {
            runner.client().schedules().unwrap()[0].paused == paused && runner.activity().done >= runs
        });
    }
}

#[test]
fn the_leader_is_asked_to_resign() {
    let redis = Redis::start();
    let elector = candidate(redis.url()).start().unwrap();
    elector.wait_for_leadership(LIMIT).unwrap();
    let (mut browser, _dashboard) = serve(&redis, "--allow-changes");
    let refused = browser.submit_with("resign?group=example", "resign?leader", &["csrf=wrong"]);
    assert_eq!(refused.status, 403);
    press(&mut browser, "resign?group=example", "resign?group=example&leader");
    // The leader would notice only at its next renewal.
    wait_until(|| {
        redis.command(&format!("HEXISTS {{{KEY}}}:term resign")) == Some(1) || !elector.is_leader()
    });
}

#[test]
fn a_password_protects_the_pages_and_the_metrics() {
    let redis = Redis::start();
    fs::write(redis.file("password"), "secret\n").unwrap();
    for (option, variable) in [("", "secret"), ("--password-file password", "overridden")] {
        let address = http_address();
        let dashboard = redis.cli(format!("dashboard --listen {address} {option}"));
        let _dashboard = dashboard.env("TASKRUNNER_DASHBOARD_PASSWORD", variable).spawn();
        let metrics =
            |token| http_with(&address, "GET /metrics", &[&format!("Authorization: Bearer {token}")], "");
        assert_eq!([http(&address, "GET /metrics").status, metrics("wrong").status], [401, 401]);
        wait_until(|| metrics("secret").status == 200);

        let mut browser = Browser::new(&address);
        assert_eq!(browser.submit_with("", "", &["password=wrong"]).status, 401);
        assert_eq!(browser.submit_with("", "", &["password=secret"]).status, 303);
        browser.sees("", 200, "");
        assert_eq!(browser.submit("", "sign-out").status, 303);
        browser.sees("", 401, "");
        wait_until(|| metrics("wrong").status == 429);
    }
}

#[test]
fn a_proxy_may_use_another_host_name_and_a_path() {
    let (redis, address) = (Redis::start(), http_address());
    let options = "--path-prefix /ops --allow-host a.invalid --allow-host b.invalid";
    let _dashboard = redis.cli(format!("dashboard --listen {address} {options}")).spawn();
    for (request, host, status) in [
        ("GET /ops/", "a.invalid", 200),
        ("HEAD /ops/", "b.invalid", 200),
        ("GET /ops/metrics", "localhost", 200),
        ("GET /ops/", "c.invalid", 421),
        ("GET /ops", "localhost", 303),
        ("GET /metrics", "localhost", 404),
        ("PUT /ops/", "localhost", 405),
    ] {
        wait_until(|| http_with(&address, request, &[&format!("Host: {host}")], "").status == status);
    }
    for (asset, kind) in
        [("style.css", "text/css"), ("live.js", "text/javascript"), ("icon.svg", "image/svg")]
    {
        let response = http(&address, &format!("GET /ops/{asset}"));
        assert!(response.status == 200 && response.content_type.starts_with(kind));
    }
}

#[test]
fn the_dashboard_outlasts_an_outage_and_ends_on_a_signal() {
    let redis = Redis::start();
    for signal in ["TERM", "INT"] {
        let address = http_address();
        let dashboard =
            redis.cli(format!("dashboard --listen {address} --redis {}", redis.unreachable_url()));
        let dashboard = dashboard.spawn();
        assert_eq!(http(&address, "GET /metrics").status, 503);
        dashboard.signal(signal);
        dashboard.exits(0);
    }
    let line = || format!("dashboard --listen {}", http_address());
    redis.cli(format!("{} --password-file missing", line())).exits(2);
    redis.cli(format!("{} --redis nonsense://", line())).exits(2);
    redis.shell(&format!("{} >/dev/full", line())).exits(1);
}

#[test]
fn the_demo_serves_a_dashboard_on_a_server_of_its_own() {
    let (redis, address) = (Redis::start(), http_address());
    let demo = || redis.cli(format!("demo --dashboard --listen {address}"));
    demo().env("PATH", &redis.file("missing").display().to_string()).exits(1);
    let _demo = demo().env("PATH", &redis.path_for_demo()).spawn();
    Browser::new(&address).sees("", 200, "");
    assert_eq!(redis.command("DBSIZE"), Some(0));
}
