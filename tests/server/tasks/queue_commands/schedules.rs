//! Setting, listing and removing stored schedules.

use harness::{CAP, eventually};
use serde_json::json;
use taskrunner::runner::{Client, Context, Missed, Schedule, Task};

use super::{HOUR, Shop, assert_has, column};

fn client(shop: &Shop) -> Client {
    Client::builder(shop.0.url(), "shop").call_limit(CAP).connect().expect("a client")
}

#[test]
fn a_schedule_is_set_changed_and_removed() {
    let shop = Shop::new();
    let said = shop.text("schedules set ada --task report --payload 7 --every 90m");
    assert_has(&said, &["ada is set", "every 90m"]);
    shop.text("schedules set ada --payload 8");
    assert_has(&shop.run("schedules set ada --zone Asia/Tokyo").exits(2).1, &["no time zone"]);
    let found = shop.json("schedules").remove(0);
    assert_eq!(
        json!([found["task"], found["payload"], found["timing"], found["stored"]]),
        json!(["report", 8, "every 90m", true])
    );

    shop.text("schedules remove ada");
    assert_has(&shop.run("schedules remove ada").exits(1).1, &["no stored schedule"]);
}

#[test]
fn set_keeps_what_a_program_has_stored() {
    let shop = Shop::new();
    let report = Task::<u32>::new("report").queue("urgent").unique_by(HOUR, u32::to_string);
    let schedule = Schedule::cron("0 8 * * *", "Asia/Tokyo").name("ada").missed(Missed::Skip);
    client(&shop).set_schedule(&report, &7, schedule).expect("it is stored");

    let changed = shop.json("schedules set ada --cron '0 9 * * *'").remove(0);
    assert_eq!(
        json!([changed["timing"], changed["missed"], changed["queue"], changed["payload"]]),
        json!(["0 9 * * * Asia/Tokyo", "skip", "urgent", 7])
    );
    shop.text("schedules set ada --task report --payload 7");
    assert_has(&shop.run("schedules set ada --payload 8").exits(1).1, &["unique key"]);
    assert_has(&shop.run("schedules set ada --task mail").exits(1).1, &["remove it first"]);
    assert_has(&shop.run("schedules set ada --queue queue").exits(1).1, &["remove it first"]);

    // The first run holds the lock.
    assert_eq!(shop.json("schedules run ada")[0]["queue"], "urgent");
    assert_has(&shop.run("schedules run ada").exits(1).1, &["another one with its unique key"]);
}

#[test]
fn an_action_that_names_a_queue_touches_no_other() {
    let shop = Shop::new();
    shop.text("schedules set ada --task report --every 1h --queue urgent");
    for action in ["run", "pause", "resume", "remove"] {
        let refusal = shop.run(&format!("schedules {action} ada --queue queue")).exits(1).1;
        assert_has(&refusal, &["is in queue \"urgent\""]);
        shop.text(&format!("schedules {action} ada --queue urgent"));
    }
}

#[test]
fn set_refuses_a_declared_name_before_it_asks_for_options() {
    let shop = Shop::new();
    let report = Task::<String>::new("report").queue("urgent");
    let _runner = shop
        .instance()
        .task(&report, |_: &Context, _: String| Ok::<(), String>(()))
        .periodic(&report, "sales", Schedule::every(HOUR).name("nightly"))
        .start()
        .expect("it starts");
    let client = client(&shop);
    eventually(CAP, || match client.schedule("nightly") {
        Ok(Some(_)) => Ok(()),
        other => Err(format!("{other:?}")),
    });

    for options in ["--every 1h", "--payload 7 --queue urgent"] {
        assert_has(
            &shop.run(&format!("schedules set nightly {options}")).exits(1).1,
            &["a runner declares it"],
        );
    }
}

#[test]
fn removing_all_clears_a_marker_that_has_outlived_its_schedules() {
    let shop = Shop::new();
    shop.text("schedules set ada --task report --every 1h");
    for kind in ["schedules", "due", "names"] {
        shop.0.command(&["DEL", &format!("shop:queue:stored-{kind}:shop")]);
    }

    shop.text("schedules remove --all --yes");
    assert_eq!(shop.0.command(&["EXISTS", "shop:queue:schedules:shop"]).int(), 0);
}

#[test]
fn bad_options_store_nothing() {
    let shop = Shop::new();
    for (options, reason) in [
        ("set ada --every 1h", "needs --task"),
        ("set ada --task report", "--cron or --every"),
        ("set ada --task report --cron '0 25 * * *'", "not a cron expression"),
        ("set ada --task report --cron @daily --zone Mars", "no time zone"),
        ("set ada --task report --cron ' @every 1h' --zone Asia/Tokyo", "no time zone"),
        ("set ada --task report --every 1h --payload ada", "invalid JSON"),
        ("--limit 0", "at least 1"),
        ("pause ada --every 1h", "only for `set`"),
        ("pause --all --yes", "only for `remove`"),
    ] {
        assert_has(&shop.run(&format!("schedules {options}")).exits(2).1, &[reason]);
    }
    assert_eq!(shop.0.command(&["DBSIZE"]).int(), 0);
}

#[test]
#[ignore = "slow"]
fn many_schedules_are_listed_and_removed_in_pages() {
    let shop = Shop::new();
    let client = client(&shop);
    // One more than the command reads at a time.
    let names = Vec::from_iter((0..2001).map(|number| format!("c{number:04}")));
    for name in &names {
        client
            .set_schedule(Task::<u32>::new("report"), &1, Schedule::every(HOUR).name(name))
            .expect("it is stored");
    }

    assert_eq!(column(&shop.json("schedules"), "name"), json!(names));
    let (page, note) = shop.run("schedules --after c0009 --limit 2").exits(0);
    assert_has(&page, &["c0010", "c0011", "(stored)"]);
    assert_has(&note, &["--after c0011"]);

    assert_eq!(shop.json("schedules remove --all --yes")[0]["removed"], names.len());
    assert!(shop.json("schedules").is_empty());
}

#[test]
fn a_name_with_a_space_at_either_end_is_set_with_a_warning() {
    let shop = Shop::new();
    for (name, is_odd) in [("ada ", true), (" ada", true), ("a da", false)] {
        let notes = shop.run(&format!("schedules set '{name}' --task report --every 1h")).exits(0).1;
        assert_eq!(notes.contains("begins or ends with a space"), is_odd, "{name:?}: {notes}");
    }
}
