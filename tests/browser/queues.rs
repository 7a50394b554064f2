//! A queue's pages and actions. The actions are tested without JavaScript.

use harness::CAP;
use serde_json::json;
use taskrunner::runner::{Context, Schedule, Task};

use crate::browser::{Browser, ENTER, TAB};
use crate::marked;
use crate::shop::{Shop, YEAR};

#[test]
fn every_page_shows_markup_as_text_and_fits_a_desktop_and_a_phone() {
    let (shop, browser) = (Shop::start(), Browser::start());
    let long = format!("refused {} end", "x".repeat(900));
    for (task, payload) in [("mail", long.as_str()), ("sync", "timeout"), ("export", "all")] {
        shop.dispatch(task, payload);
    }
    shop.runner.client().prepare(&marked("mail")).delay(YEAR).send(&marked("later")).expect("it is sent");
    shop.wait_until(|stats| (stats.dead_letters, stats.failing, stats.running) == (1, 1, 1));
    let name = format!("{} / {}", marked("shop"), marked("orders"));
    let backgrounds = [(1280, "light"), (320, "dark")].map(|(width, scheme)| {
        browser.emulate(
            "setDeviceMetricsOverride",
            json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false}),
        );
        browser.emulate(
            "setEmulatedMedia",
            json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
        );
        browser
            .open(&shop.dashboard.link(""))
            .shows(&[&format!("Queue {name} has new dead letters"), &marked("mail")]);
        browser.click(&name).shows(&[
            &marked("host"),
            &marked("export"),
            &marked("yearly"),
            "Throughput",
            "1 hour ago",
        ]);
        browser.click("Running").shows(&[&marked("export"), &marked("host")]);
        browser.click("Delayed").shows(&[&json!(marked("later")).to_string(), "in 36"]);
        browser.click("Failing").shows(&[&marked("sync"), &marked("timeout")]);
        browser.click("Unhandled").shows(&["No unhandled tasks"]);
        browser.click("Dead").shows(&[&marked("mail"), "refused"]).click("View latest");
        browser.shows(&[
            &marked(&long),
            &json!(marked(&long)).to_string(),
            &marked("trace"),
            &marked("span"),
        ]);
        browser.click("Delete").shows(&["Delete 1 dead letter?", &marked("orders")]);
        browser.eval("getComputedStyle(document.body).backgroundColor")
    });
    assert_ne!(backgrounds[0], backgrounds[1]);
    browser.open(&shop.queue_url()).click("Last day").shows(&["24 hours ago", "2 runs failed"]);
    // The step that has those failures is not over.
    assert_eq!(browser.eval("document.querySelectorAll('figure.critical rect').length"), 143);
}

#[test]
fn dead_letters_are_requeued_or_deleted_exactly_as_confirmed() {
    let (shop, browser) = (Shop::start(), Browser::without_javascript());
    for error in ["bounced", "bounced", "bounced", "refused", "refused", "single", "spam", "other"] {
        shop.dispatch("mail", error);
    }
    shop.wait_until(|stats| stats.dead_letters == 8);
    browser.open(&shop.queue_url()).click("Dead").wait_until("document.getElementById('live').hidden");
    browser.click("Delete all").shows(&["Delete 8 dead letters?"]).click("Go back");

    browser.click_in_row("bounced", "mail").shows(&["The latest 3 with this error"]);
    browser.click("Delete").shows(&["Delete 3 dead letters?", &marked("mail")]);
    shop.dispatch("mail", "bounced");
    shop.wait_until(|stats| stats.dead_letters == 9);
    browser.click("Delete 3").shows(&["Deleted 3 dead letters.", "6 dead letters, grouped", "bounced"]);

    shop.repair();
    browser.click_in_row("refused", "Requeue").click("Requeue 2").shows(&["Requeued 2 dead letters."]);
    (0..2).for_each(|_| shop.succeeds("refused"));
    browser.click("List all").click_in_row("single", "Requeue").shows(&["Requeued 1 dead letter."]);
    shop.succeeds("single");
    browser.click_in_row("spam", "Delete").click("Delete 1").shows(&["Deleted 1 dead letter."]);
    browser.fill("task", &marked("mail")).click("Filter").click("Delete all that match").click("Delete 2");
    shop.wait_until(|stats| stats.dead_letters == 0);
}

#[test]
fn tasks_are_retried_and_cancelled_and_schedules_are_run_and_paused() {
    let (shop, browser) = (Shop::start(), Browser::without_javascript());
    for (task, payload) in [("sync", "first"), ("sync", "rest"), ("sync", "rest"), ("export", "all")] {
        shop.dispatch(task, payload);
    }
    shop.wait_until(|stats| (stats.failing, stats.running) == (3, 1));
    shop.repair();
    browser
        .open(&shop.queue_url())
        .click("Failing")
        .click_in_row("first", "Retry now")
        .shows(&["Retrying 1 task."]);
    shop.succeeds("first");
    browser.click("Retry all").shows(&["Retrying 2 tasks."]);
    (0..2).for_each(|_| shop.succeeds("rest"));

    browser.click("Summary").click(&marked("export")).click("Cancel").click("Cancel 1 task");
    browser.shows(&["Asked the running task to stop"]);
    shop.wait_until(|stats| stats.length == 0);

    browser.click("Summary").click("Run now").shows(&["Dispatched task"]);
    shop.succeeds("digest");
    for (label, is_paused) in [("Pause", true), ("Resume", false)] {
        browser.click_in_row("yearly", label);
        assert_eq!(shop.runner.client().schedules().expect("schedules")[0].paused, is_paused);
    }
}

#[test]
fn stored_schedules_are_paged_found_and_paused() {
    let (shop, browser) = (Shop::start(), Browser::without_javascript());
    let name = |number: u32| marked(&format!("customer-{number:02}"));
    // A page has 25.
    for number in 0..30 {
        let schedule = Schedule::every(YEAR).name(name(number));
        shop.runner
            .client()
            .set_schedule(marked("mail").as_str(), &"report", schedule)
            .expect("it is stored");
    }

    browser.open(&shop.queue_url()).shows(&[&name(24), "Stored"]);
    browser.click("Next page").shows(&[&name(25), &marked("yearly")]);
    browser.click("First page").fill("from", &name(28)).click("Go to");
    browser.click_in_row("customer-28", "Pause").shows(&["Paused the schedule.", &name(29)]);
    assert!(shop.runner.client().schedule(&name(28)).expect("an answer").expect("a schedule").paused);
}

#[test]
fn a_paused_queue_is_paged_searched_purged_and_resumed() {
    let (shop, browser) = (Shop::start(), Browser::without_javascript());
    browser.open(&shop.queue_url()).click("Pause queue").shows(&["is paused"]);
    let ids = Vec::from_iter((0..30).map(|number| shop.dispatch("mail", &format!("order-{number}"))));
    shop.wait_until(|stats| stats.waiting == 30);
    browser.click("Waiting").shows(&["order-24"]).click("Next page").shows(&["order-25", "order-29"]);
    browser.fill("task", &marked("sync")).click("Filter").shows(&["No waiting tasks named", &marked("sync")]);
    browser.fill("q", &ids[7]).press(&[ENTER]).shows(&["Payload", "order-7"]);
    browser.click("Cancel").click("Cancel 1 task").shows(&["Cancelled the task."]);
    browser.click("Delete all").click("Delete all waiting tasks (29 now)").shows(&["Deleted 29 tasks."]);
    browser.click("Resume queue");
    shop.wait_until(|stats| !stats.is_paused && stats.length + stats.dead_letters == 0);
    browser
        .click("Waiting")
        .fill("q", &marked("id"))
        .press(&[ENTER])
        .shows(&["No task matches", &marked("id")]);
}

#[test]
fn a_limited_task_shows_what_holds_it_back() {
    let import = Task::new(marked("import")).concurrency_by(1, String::clone);
    let shop = Shop::with(None, &["--allow-changes"], |builder| {
        builder.task(import, |context: &Context, _| context.sleep(YEAR))
    });
    for _ in 0..3 {
        shop.dispatch("import", "tenant");
    }
    shop.wait_until(|stats| (stats.running, stats.limited) == (1, 2));
    let (browser, reason) =
        (Browser::start(), format!("1 at a time per key; its key is {}", marked("tenant")));
    browser.open(&shop.queue_url()).shows(&[&format!("{} 1 at a time per key 1 2", marked("import"))]);
    browser.click("Limited 2").shows(&[&reason]).click("import").shows(&[&reason]);
    browser.click("Cancel").click("Cancel 1 task");
    shop.wait_until(|stats| stats.limited == 1);
    browser.fill("task", "").press(&[TAB; 5]).shows(&["Updates on hold"]);
    browser.click("Waiting for task").shows(&["State Running"]).click("Cancel").shows(&[&marked("import")]);
}

#[test]
fn a_task_shows_its_progress_checkpoint_and_batch_and_then_its_result() {
    let (finish, finished) = crossbeam_channel::unbounded();
    let run = move |context: &Context, (): ()| -> anyhow::Result<String> {
        context.save_checkpoint(&marked("row"))?;
        context.report_progress(1200, 5000)?;
        Ok(finished.recv_timeout(4 * CAP)?)
    };
    let report = || Task::<()>::new("report");
    let shop = Shop::with(None, &[], |builder| builder.task_with_result(report().returning(4 * CAP), run));
    let mut batch =
        shop.runner.client().batch(Task::<String>::new(marked("mail")), "done").expect("it opens");
    batch.add(report(), &()).and_then(|_| batch.seal()).expect("it is sent");
    shop.wait_until(|stats| stats.running == 1);
    let browser = Browser::start();
    browser.open(&shop.queue_url()).click("report").reload_until(&["1,200 of 5,000"]);
    browser.shows(&[&json!(marked("row")).to_string(), batch.id(), "In progress Tasks 1 Succeeded 0"]);
    finish.send(marked("sum")).expect("it runs");
    browser.reload_until(&["This task succeeded", &json!(marked("sum")).to_string()]);
}
