//! An operator who pastes every printed command, both during a failure and after its cause is gone, does no harm.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use harness::electors::{key_of, leads, term_of};
use harness::{CAP, eventually};
use taskrunner::election::Elector;
use taskrunner::runner::{Context, DeadLetterFilter, Retry, Task, TaskResult, TaskRunner};

use super::queues::orphans;
use super::{HOUR, Shop};

const MINUTE: Duration = Duration::from_secs(60);
const MOMENT: Duration = Duration::from_millis(20);
/// The payload of dead letters that have nothing to do with the failure.
const UNRELATED: u32 = 999;

/// What the tasks depend on. It is down at first, and notes the payloads that it has accepted.
#[derive(Clone, Default)]
struct Vendor {
    is_up: Arc<AtomicBool>,
    accepted: Arc<Mutex<Vec<u32>>>,
}

impl Vendor {
    /// A handler that calls `while_down` until the vendor is up, or until that returns an error.
    fn handler(
        &self,
        while_down: fn(&Context) -> TaskResult,
    ) -> impl Fn(&Context, u32) -> TaskResult + Clone + Send + Sync + use<> {
        let vendor = self.clone();
        move |context, number| {
            while !vendor.is_up.load(Ordering::SeqCst) {
                while_down(context)?;
            }
            vendor.accepted.lock().expect("no panic").push(number);
            Ok(())
        }
    }

    fn set_up(&self, is_up: bool) {
        self.is_up.store(is_up, Ordering::SeqCst);
    }

    #[track_caller]
    fn accepts(&self, expected: impl IntoIterator<Item = u32>) {
        let expected = Vec::from_iter(expected);
        eventually(CAP, || {
            let mut accepted = self.accepted.lock().expect("no panic").clone();
            accepted.sort_unstable();
            if accepted == expected { Ok(()) } else { Err(accepted) }
        });
    }
}

fn fail(_: &Context) -> TaskResult {
    Err("HTTP 503".into())
}

fn hang(context: &Context) -> TaskResult {
    Ok(context.sleep(MOMENT)?)
}

impl Shop {
    /// A shop that has given up a task of each name two days ago.
    pub(super) fn with_old_letters() -> Self {
        let shop = Self::new();
        for (hours, task) in [(50, "export"), (49, "mail"), (48, "sync")] {
            shop.add_letter(hours * HOUR, "shop", task, UNRELATED);
        }
        shop
    }

    fn add_letter(&self, age: Duration, group: &str, task: &str, number: u32) {
        let id = format!("{}-0", (UNIX_EPOCH.elapsed().expect("a clock") - age).as_millis());
        let message = format!(r#"{{"task_name":"{task}","payload":{number}}}"#);
        let error = if number == UNRELATED { "card declined" } else { "HTTP 503" };
        let fields = ["payload", &message, "id", &id, "attempts", "1", "group", group, "error", error];
        self.server.command(&[&["XADD", "shop:queue:dead", &id], &fields[..]].concat()).text();
    }

    #[track_caller]
    pub(super) fn has_only_unrelated_letters(&self, count: usize) {
        let letters = self.client.dead_letters(&DeadLetterFilter::all(), 100).expect("a list");
        let payloads = Vec::from_iter(letters.into_iter().filter_map(|letter| letter.payload));
        assert_eq!(payloads, vec![UNRELATED.to_string(); count]);
    }

    /// Pastes everything once this problem is reported, and again after the vendor is back. Then all tasks have run once.
    #[track_caller]
    fn survives(&self, kind: &str, vendor: &Vendor, count: u32) {
        self.reports(kind, &[]);
        self.paste_everything();
        vendor.set_up(true);
        self.recovers();
        vendor.accepts(0..count);
        self.has_only_unrelated_letters(3);
    }

    fn start_with(
        &self,
        task: &Task<u32>,
        vendor: &Vendor,
        while_down: fn(&Context) -> TaskResult,
    ) -> TaskRunner {
        self.instance().task(task, vendor.handler(while_down)).start().expect("it starts")
    }

    fn dispatch(&self, task: &Task<u32>, count: u32) {
        assert!(task.dispatch_many(&self.client, 0..count).iter().all(Result::is_ok));
    }
}

#[test]
#[ignore = "slow"]
fn webhooks_that_wait_behind_failed_or_postponed_ones_all_arrive_in_order() {
    for while_down in [fail, |_: &Context| Err(Retry::postpone(HOUR).into())] {
        let (shop, vendor) = (Shop::with_old_letters(), Vendor::default());
        let webhook = Task::new("sync").concurrency_by(1, |number: &u32| (number % 3).to_string());
        let webhook = webhook.retries(50).backoff(|_| HOUR);
        let _runner = shop.start_with(&webhook, &vendor, while_down);
        shop.dispatch(&webhook, 9);
        shop.survives("blocked", &vendor, 9);
        let accepted = vendor.accepted.lock().expect("no panic");
        assert!(
            (0..3).all(|customer| accepted.iter().filter(|it| *it % 3 == customer).is_sorted()),
            "{accepted:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn failing_tasks_and_dead_letters_all_run() {
    for retries in [0, 50] {
        let (shop, vendor) = (Shop::with_old_letters(), Vendor::default());
        let mail = Task::new("mail").retries(retries).backoff(|_| HOUR);
        let _runner = shop.start_with(&mail, &vendor, fail);
        shop.dispatch(&mail, 12);
        shop.survives("failing", &vendor, 12);
    }
}

#[test]
#[ignore = "slow"]
fn a_line_that_grows_behind_a_failed_task_drains_in_order() {
    let (shop, vendor) = (Shop::with_old_letters(), Vendor::default());
    let webhook = Task::new("sync").concurrency(1).retries(50).backoff(|_| HOUR);
    shop.dispatch(&webhook, 40);
    let _runner = shop.start_with(&webhook, &vendor, fail);
    shop.wait_until(|stats| (stats.failing, stats.limited) == (1, 39));
    let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs() / 60;
    for (step, minute) in (1..).zip(now - 6..=now) {
        let point = format!("{} 0 0 {}", minute * 60, step * 5);
        shop.server.command(&["HSET", "shop:queue:history:shop", &format!("hour:{}", minute % 60), &point]);
    }
    shop.survives("growing", &vendor, 40);
    assert!(vendor.accepted.lock().expect("no panic").is_sorted());
}

#[test]
#[ignore = "slow"]
fn a_slow_run_that_holds_a_limit_is_left_to_finish() {
    let (shop, vendor) = (Shop::with_old_letters(), Vendor::default());
    let export = Task::new("export").concurrency(1);
    let _runner = shop.start_with(&export, &vendor, hang);
    shop.dispatch(&export, 3);
    shop.survives("blocked", &vendor, 3);
}

#[test]
#[ignore = "slow"]
fn a_task_that_has_outlived_three_instances_is_left_to_finish() {
    let (shop, vendor) = (Shop::with_old_letters(), Vendor::default());
    orphans(&shop, 1, "3");
    let _runner = shop.start_with(&Task::new("export"), &vendor, hang);
    shop.survives("crashing", &vendor, 1);
}

#[test]
#[ignore = "slow"]
fn tasks_that_wait_for_a_deploy_are_still_there_for_it() {
    let (shop, vendor) = (Shop::with_old_letters(), Vendor::default());
    let old =
        shop.instance().task("mail", |_: &Context, _: String| TaskResult::Ok(())).start().expect("it starts");
    shop.client.dispatch("mail", &0).and(shop.client.dispatch("sync", &1)).expect("an id");
    shop.reports("unhandled", &["unreadable payloads"]);
    shop.reports("unhandled", &["without a handler"]);
    shop.paste_everything();
    old.stop(CAP).expect("it stops");

    vendor.set_up(true);
    let _new = shop
        .instance()
        .task("mail", vendor.handler(fail))
        .task("sync", vendor.handler(fail))
        .start()
        .expect("it starts");
    shop.recovers();
    vendor.accepts(0..2);
}

#[test]
fn the_letters_of_a_long_outage_all_run_and_no_others() {
    let (shop, vendor) = (Shop::with_old_letters(), Vendor::default());
    shop.add_letter(7 * HOUR, "shop", "mail", UNRELATED);
    for number in 0..20 {
        shop.add_letter((20 - number) * 15 * MINUTE, "shop", "mail", number);
        if number == 5 {
            shop.add_letter(220 * MINUTE, "shop", "sync", UNRELATED);
        }
    }
    vendor.set_up(true);
    let _runner = shop.start_with(&Task::new("mail"), &vendor, fail);
    shop.reports("dead_letters", &["of mail from the last 5h 0m"]);
    shop.recovers();
    vendor.accepts(0..20);
    shop.has_only_unrelated_letters(5);
}

#[test]
#[ignore = "slow"]
fn an_outage_reaches_back_past_its_streak_but_not_into_a_trickle_of_other_errors() {
    let (shop, vendor) = (Shop::new(), Vendor::default());
    let mail = Task::new("mail").retries(0);
    for minutes in [170, 130, 90] {
        shop.add_letter(minutes * MINUTE, "shop", "mail", UNRELATED);
    }
    shop.add_letter(70 * MINUTE, "shop", "mail", 12);
    shop.add_letter(30 * MINUTE, "shop", "mail", 13);
    let _runner = shop.start_with(&mail, &vendor, fail);
    shop.dispatch(&mail, 12);
    shop.reports("failing", &["12 of 12", "dead requeue"]);
    vendor.set_up(true);
    shop.paste_everything();
    vendor.accepts(0..14);
    shop.has_only_unrelated_letters(3);
}

#[test]
#[ignore = "slow"]
fn letters_that_no_command_can_select_alone_are_only_listed() {
    let (shared, endless) = (Shop::new(), Shop::new());
    shared.server.command(&["XGROUP", "CREATE", "shop:queue", "audit", "0", "MKSTREAM"]);
    shared.add_letter(2 * MINUTE, "audit", "mail", UNRELATED);
    shared.add_letter(MINUTE, "shop", "mail", UNRELATED);
    (0..72).rev().for_each(|step| endless.add_letter(step * 40 * MINUTE, "shop", "mail", UNRELATED));
    for (shop, count) in [(shared, 2), (endless, 72)] {
        let _runner = shop.instance().start().expect("it starts");
        shop.reports("dead_letters", &["choose which to run again"]);
        assert_eq!(shop.paste_everything().len(), 1);
        shop.has_only_unrelated_letters(count);
    }
}

#[test]
#[ignore = "slow"]
fn a_name_with_control_characters_survives_the_shell() {
    let (shop, name) = (Shop::new(), "it's\\\t\u{85}billing\r");
    let elector = Elector::builder(shop.server.url(), "billing").start().expect("it starts");
    leads(&elector);
    elector.stop().expect("it stops");
    // Only an earlier release could store such a name.
    let record = term_of(&key_of(name));
    shop.server.command(&["RENAME", &term_of(elector.key()), &record]);
    shop.server.command(&["HSET", &record, "name", name]);
    // Without the time of the stop, this is no handover.
    shop.server.command(&["HDEL", &record, "terms"]);
    shop.choose_to_forget(&shop.reports("no_leader", &["forget"]));
    shop.has_no_problem();
}
