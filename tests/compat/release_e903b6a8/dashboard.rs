//! The dashboard's new option, pages and actions. A page is only searched for the names and ids that it was given.

use super::cli_run::{scheduled_job, wait_for_effect};
use super::election::leader_and_standby;
use super::shop::{Shop, find};
use crate::harness::{Browser, Redis, http_address, http_with, wait_until};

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
    browser.open(response.header("Location").unwrap(), "");
}

#[test]
fn a_search_finds_tasks() {
    let shop = Shop::open();
    let (browser, _dashboard) = serve(&shop.redis, "");
    let pattern = find(shop.runner.client(), &shop.failing).error_pattern().unwrap().replace(' ', "+");
    for query in ["q=lovelace", "task=flaky", &format!("{MAIN}&state=failing&pattern={pattern}")] {
        assert!(!browser.open(&format!("search?{query}"), &shop.failing).body.contains(&shop.debounced));
    }
    browser.open(&format!("search?q={}", shop.failing), "ada.lovelace");
}

#[test]
fn the_matches_of_a_search_are_retried_and_cancelled() {
    let shop = Shop::open();
    let ((mut browser, _dashboard), client) = (serve(&shop.redis, "--allow-changes"), shop.runner.client());
    let mut confirm = |action| {
        let confirmation = browser.link(&browser.open("search?q=lovelace", &shop.failing).location, action);
        press(&mut browser, &confirmation, action);
    };
    confirm("retry-matches");
    wait_until(|| client.failing(1).unwrap().iter().any(|task| task.attempts == 2));
    confirm("cancel-matches");
    wait_until(|| client.stats().is_ok_and(|it| (it.failing, it.limited) == (0, 1)));
}

#[test]
fn payloads_can_be_hidden() {
    let shop = Shop::open();
    let (browser, _dashboard) = serve(&shop.redis, "--hide-payloads");
    for page in [format!("task?{MAIN}&id={}", shop.failing), format!("tasks?{MAIN}&state=failing")] {
        assert!(!browser.open(&page, "flaky").body.contains("lovelace"));
    }
    assert!(!browser.open("search?q=lovelace", "").body.contains(&shop.failing));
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
fn the_page_of_an_election_shows_its_standbys() {
    let redis = Redis::start();
    let (_electors, (browser, _dashboard)) = (leader_and_standby(&redis), serve(&redis, ""));
    browser.sees("election?group=example", 200, "web-2:80");
}

#[test]
fn the_liveness_probe_needs_no_password_and_no_server() {
    let (redis, address) = (Redis::start(), http_address());
    let line = format!("dashboard --listen {address} --path-prefix /ops --redis {}", redis.unreachable_url());
    let _dashboard = redis.cli(line).env("TASKRUNNER_DASHBOARD_PASSWORD", "secret").spawn();
    for request in ["GET /livez", "HEAD /livez", "GET /ops/livez"] {
        assert_eq!(http_with(&address, request, &["Host: a.invalid"], "").status, 200);
    }
}
