//! A search reads Redis as it is now, and finds what the pages show.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use harness::dashboard::Dashboard;
use harness::{CAP, Relay, Server, command_proxy};
use serde_json::json;
use taskrunner::runner::TaskRunner;

use crate::browser::{Browser, ENTER};
use crate::marked;
use crate::shop::Shop;

#[test]
fn a_reloaded_search_asks_redis_again() {
    let (shop, browser) = (Shop::start(), Browser::start());
    shop.dispatch("mail", "bounced");
    shop.wait_until(|stats| stats.dead_letters == 1);
    shop.repair();
    browser.open(&shop.dashboard.link("search?q=bounced")).shows(&["Found 1", "Dead"]);
    let requeue = browser.eval("document.querySelector('.actions form').action");
    browser.click("Requeue").shows(&["Requeued 1 dead letter."]);
    shop.succeeds("bounced");
    shop.wait_until(|stats| stats.length == 0);
    browser.go("back").go("refresh").shows(&["No task matches"]);

    // As from another tab, which still has the row.
    browser.eval(&format!("document.querySelector('[action=sign-out]').action = {requeue}"));
    browser.click("Sign out").shows(&["Requeued 0 dead letters.", "already been requeued or deleted"]);
    assert_eq!(browser.eval("notice.className"), "banner warning");
}

#[test]
fn a_search_reports_an_outage_and_goes_on_after_it() {
    let (mut server, browser) = (Server::start(), Browser::start());
    let runner = TaskRunner::builder(server.url(), "shop").declare("mail").start().expect("it starts");
    assert!(runner.client().prepare("mail").queue("bulk").send_many(0..3000).iter().all(Result::is_ok));
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    dashboard.shows("/", &["shop / bulk"]);
    runner.stop(CAP).expect("it stops");
    server.command(&["SAVE"]);
    browser.open(&dashboard.link("search?q=2999&state=waiting")).shows(&["Found "]);
    server.kill();
    browser.go("refresh").shows(&["Redis is unavailable"]).lacks("Found ");
    server.restart();

    let (proxy, steps) = pause_at_second_step(&server);
    let dashboard = Dashboard::start(&proxy.url(), None, &[]);
    browser.open(&dashboard.link("search?q=2999&state=waiting"));
    let resume = steps.recv_timeout(CAP).expect("a second step");
    server.kill();
    drop(resume);
    browser.updates_to(&["Redis is unavailable"]).lacks("No task matches");
    server.restart();
    browser.updates_to(&["Found ", "among 3,000 tasks"]);
}

/// A proxy that slows the first read of tasks down. At the second, it sends a sender, and waits until that is dropped.
fn pause_at_second_step(server: &Server) -> (Relay, Receiver<Sender<()>>) {
    let (reads, (sender, steps)) = (AtomicU32::new(0), unbounded());
    let proxy = command_proxy::start(server, move |command| {
        // A step reads 500 tasks.
        if !command.iter().any(|word| word == b"500") {
            return;
        }
        match reads.fetch_add(1, Ordering::SeqCst) {
            // One request searches for 150 ms.
            0 => thread::sleep(Duration::from_millis(200)),
            1 => {
                let (resume, resumed) = unbounded();
                sender.send(resume).expect("the test waits");
                resumed.recv_timeout(CAP).ok();
            }
            _ => {}
        }
    });
    (proxy, steps)
}

#[test]
fn a_payload_is_found_as_its_page_shows_it() {
    let (shop, browser) = (Shop::start(), Browser::start());
    let orders = [7005, 7006].map(|order| json!({"lines": [1, 2], "order": order}));
    assert!(
        shop.runner
            .client()
            .prepare(&marked("mail"))
            .queue("bulk")
            .send_many(orders)
            .iter()
            .all(Result::is_ok)
    );
    browser
        .open(&shop.dashboard.link(""))
        .fill("q", r#""order": 7005"#)
        .press(&[ENTER])
        .shows(&["Found 1 among 2"]);
    browser.click("mail").shows(&[r#""order": 7005"#]);
    // Several lines, as they arrive in the search box.
    browser.fill("q", r#"2   ],   "order": 7006 }"#).press(&[ENTER]).shows(&["Found 1 among 2"]);
}

#[test]
fn a_match_is_shown_even_if_it_lies_far_into_a_payload_or_in_a_header() {
    let (shop, browser) = (Shop::start(), Browser::start());
    let payload = format!("{} {}", "filler ".repeat(100), marked("Needle"));
    let client = shop.runner.client();
    client.prepare(&marked("mail")).queue("bulk").send(&payload).expect("it is sent");
    client
        .prepare(&marked("mail"))
        .queue("bulk")
        .header("trace", marked("needle"))
        .send(&1)
        .expect("it is sent");
    browser.open(&shop.dashboard.link("search?q=needle"));
    browser.shows(&["Found 2", "filler Needle", &format!("Header: trace {}", marked("needle"))]);
}

#[test]
fn the_actions_of_a_search_outlast_any_number_of_other_searches() {
    let (shop, browser) = (Shop::start(), Browser::start());
    shop.dispatch("sync", "timeout");
    shop.wait_until(|stats| stats.failing == 1);
    browser.open(&shop.dashboard.link("search?q=timeout")).shows(&["Found 1"]);
    // The dashboard keeps 64.
    for _ in 0..65 {
        shop.dashboard.get("/search?q=sync&state=failing");
    }
    browser
        .click("Cancel all matches")
        .shows(&["Cancel 1 task?"])
        .click("Cancel 1")
        .shows(&["Cancelled 1 task."]);
}

#[test]
fn the_banner_of_an_old_page_does_not_cover_the_focused_link() {
    let (shop, browser) = (Shop::start(), Browser::start());
    // They fill several screens.
    for _ in 0..20 {
        shop.dispatch("mail", "bounced");
    }
    shop.wait_until(|stats| stats.dead_letters == 20);
    browser.open(&shop.dashboard.link("search?q=bounced")).shows(&["Found 20"]);
    browser.skip_a_minute().wait_until("!document.getElementById('stale').hidden");

    let covered = browser.eval(
        "[...document.querySelectorAll('td a')].filter(link => (link.focus(), \
         link.getBoundingClientRect().bottom > document.getElementById('stale').getBoundingClientRect().top)).length",
    );
    assert_eq!(covered, 0);
}
