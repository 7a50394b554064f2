//! Each task name whose work is not being done is reported, whatever the other names do.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use harness::{CAP, wait_until};
use taskrunner::runner::{Context, DeadLetterFilter, Problem, ProblemKind, Retry, Task, TaskResult};

use super::{HOUR, Shop, completes, succeed};

const MINUTE: Duration = Duration::from_secs(60);
const MAIL: &str = r#"{"task_name":"mail","payload":1}"#;

fn id_from(age: Duration, number: u32) -> String {
    format!("{}-{number}", (UNIX_EPOCH.elapsed().expect("a time") - age).as_millis())
}

impl Shop {
    /// Adds a task that was dispatched an hour ago, and returns its id. It must come before any new one.
    fn add_old_task(&self, number: u32, task: &str, payload: &str) -> String {
        let id = id_from(HOUR, number);
        let message = format!(r#"{{"task_name":"{task}","payload":{payload}}}"#);
        self.server.command(&["XADD", "shop:queue", &id, "payload", &message]);
        id
    }

    /// Adds a task of this age whose payload is text, and returns its id. It has been refused so often that its next offer
    /// is a minute away, so a check cannot meet it on its way to an instance.
    fn add_refused_task(&self, age: Duration, number: u32, task: &str) -> String {
        let id = id_from(age, number);
        let message = format!(r#"{{"task_name":"{task}","payload":"text"}}"#);
        let counts = r#"{"unreadable_ms":600000}"#;
        let retry = format!("{id} 0 ");
        self.server.command(&[
            "XADD",
            "shop:queue",
            "*",
            "payload",
            &message,
            "counts",
            counts,
            "retry",
            &retry,
        ]);
        id
    }

    /// Adds a dead letter whose id is this old. The `extra` fields come after its message.
    fn add_raw_letter(&self, age: Duration, message: &str, error: &str, extra: &[&str]) {
        let id = id_from(age, 0);
        let added = ["id", &id, "attempts", "1", "group", "shop", "error", error];
        self.server
            .command(&[&["XADD", "shop:queue:dead", &id, "payload", message], extra, &added].concat())
            .text();
    }

    /// The command of the problem about this task's dead letters.
    fn command_for_letters_of(&self, task: &str) -> String {
        let mut problems = self.diagnosis().into_iter().filter(|it| it.kind == ProblemKind::DeadLetters);
        let problem = problems.find(|it| it.cause.contains(task)).expect("a problem");
        problem.command.expect("a command")
    }

    /// With the default of a minute, so that only old tasks count.
    fn diagnosis(&self) -> Vec<Problem> {
        self.client.inspector().snapshot().expect("a snapshot").problems()
    }
}

#[test]
#[ignore = "slow"]
fn younger_tasks_and_other_names_do_not_hide_an_unreadable_payload() {
    let shop = Shop::new();
    for number in 0..300 {
        shop.add_refused_task(Duration::ZERO, number, "mail");
    }
    let old = [shop.add_refused_task(HOUR, 1, "mail"), shop.add_refused_task(HOUR, 2, "sync")];
    let _runner = shop.instance().task("mail", succeed).task("sync", succeed).start().expect("it starts");
    shop.wait_until(|stats| stats.failing == 302 && stats.length == 0);

    let problems = shop.diagnosis();
    let unhandled = problems.iter().filter(|it| it.kind == ProblemKind::Unhandled);
    let mut named = Vec::from_iter(unhandled.filter_map(|it| it.task_id.clone()));
    named.sort();
    assert_eq!(named, old);
}

#[test]
#[ignore = "slow"]
fn a_rate_limit_does_not_hide_an_unreadable_payload() {
    let shop = Shop::new();
    let id = shop.add_refused_task(HOUR, 1, "mail");
    let _runner =
        shop.instance().task(Task::new("mail").rate_limit(1, HOUR), succeed).start().expect("it starts");
    shop.wait_until(|stats| stats.failing == 1);

    let problems = shop.diagnosis();
    let found = problems.iter().find(|it| it.kind == ProblemKind::Unhandled);
    assert_eq!(found.and_then(|it| it.task_id.as_ref()), Some(&id));
}

#[test]
#[ignore = "slow"]
fn a_coalescing_task_that_is_always_replaced_and_never_runs_is_reported_in_every_check_until_it_runs() {
    for (handled, words) in [("mail", "unreadable payloads"), ("sync", "without a handler")] {
        let (shop, mail) = (Shop::new(), Task::<String>::new("mail").coalesce_by(String::clone));
        let old = Task::new(handled).coalesce_by(u32::to_string);
        let old = shop.instance().task(old, succeed).start().expect("it starts");
        // Each check comes right after a replacement, when the task is on its way to the instance.
        let is_reported = || {
            mail.dispatch(&shop.client, "key").expect("an id");
            let snapshot = shop.client.inspector().snapshot().expect("a snapshot");
            let problems = snapshot.stuck_after(Duration::from_secs(1)).problems();
            problems.iter().any(|problem| problem.summary.contains(words) && problem.since.is_some())
        };
        let began = Instant::now();
        wait_until(|| is_reported() && began.elapsed() > Duration::from_secs(2));
        wait_until(|| (0..200).all(|_| is_reported()));

        old.stop(CAP).expect("it stops");
        let run = |_: &Context, _: String| TaskResult::Ok(());
        let _new = shop.instance().task(&mail, run).start().expect("it starts");
        wait_until(|| !is_reported());
    }
}

#[test]
#[ignore = "slow"]
fn young_tasks_without_a_handler_do_not_hide_an_old_one_of_another_name() {
    let shop = Shop::new();
    shop.add_old_task(1, "typo", "1");
    assert!(shop.client.dispatch_many("export", 0..10).iter().all(Result::is_ok));
    let _runner = shop.instance().task("mail", succeed).start().expect("it starts");
    shop.wait_until(|stats| stats.unhandled == 11 && stats.leader.is_some());

    let causes = Vec::from_iter(shop.diagnosis().into_iter().map(|it| it.cause));
    assert_eq!(causes, ["No instance can run tasks such as typo."]);
}

#[test]
#[ignore = "slow"]
fn a_name_that_never_starts_is_found_behind_other_retries_whatever_its_cause() {
    let shop = Shop::new();
    let id = shop.add_old_task(1, "sync", "1");
    let sync = Task::<u32>::new("sync").concurrency_by(1, |_| -> String { panic!("no tenant") });
    let postpone = |_: &Context, _: u32| Err(Retry::postpone(HOUR / 2));
    let instance = shop.instance().task(sync.backoff(|_| HOUR), succeed).task("mail", postpone);
    let _runner = instance.start().expect("it starts");
    assert!(shop.client.dispatch_many("mail", 0..1500).iter().all(Result::is_ok));
    shop.wait_until(|stats| stats.failing == 1501);

    let problem = shop.reports("backlog", &["is not running sync", &id, "no tenant"]);
    shop.paste(problem["command"].as_str().expect("a command"));
    shop.client.cancel(&id).expect("it is cancelled");
    shop.has_no_problem();
}

#[test]
#[ignore = "slow"]
fn an_old_task_in_its_backoff_is_no_problem() {
    let shop = Shop::new();
    shop.add_old_task(1, "sync", "1");
    let postpone = |_: &Context, _: u32| Err(Retry::postpone(Duration::from_secs(50)));
    let runner = shop.instance().task("sync", postpone).start().expect("it starts");
    shop.wait_until(|stats| stats.failing == 1);
    // A stop sends its last report.
    let _next = shop.instance().task("sync", postpone).start().expect("it starts");
    runner.stop(CAP).expect("it stops");
    assert_eq!(shop.diagnosis(), []);
}

#[test]
#[ignore = "slow"]
fn a_handlers_own_error_is_not_taken_for_a_failed_start() {
    let shop = Shop::new();
    let fail = |_: &Context, _: u32| Err("ffmpeg (v6) could not start: busy");
    let _runner = shop.instance().task(Task::new("sync").backoff(|_| HOUR), fail).start().expect("it starts");
    assert!(shop.client.dispatch_many("sync", 0..10).iter().all(Result::is_ok));
    shop.reports("failing", &["10 of 10 runs failed", "queue retry --task sync"]);
}

#[test]
fn the_dead_letters_of_each_name_are_reported_and_requeued() {
    let (shop, is_fixed) = (Shop::new(), Arc::<AtomicBool>::default());
    let works = Arc::clone(&is_fixed);
    let send =
        move |_: &Context, _: u32| works.load(Ordering::SeqCst).then_some(()).ok_or(Retry::never("down"));
    let runner = shop.instance().task("mail", send.clone()).task("sync", send).start().expect("it starts");
    assert!(shop.client.dispatch_many("mail", 0..20).iter().all(Result::is_ok));
    shop.wait_until(|stats| stats.dead_letters == 20);
    shop.client.dispatch("sync", &1).expect("an id");
    shop.wait_until(|stats| stats.dead_letters == 21);

    let problems = shop.diagnosis();
    let letters = problems.iter().filter(|it| it.kind == ProblemKind::DeadLetters);
    let commands = Vec::from_iter(letters.filter_map(|it| it.command.as_deref()));
    assert!(
        matches!(commands[..], [sync, mail] if sync.contains("--task sync") && mail.contains("--task mail"))
    );

    is_fixed.store(true, Ordering::SeqCst);
    for command in commands {
        shop.paste(command);
    }
    completes(&runner, 21);
}

#[test]
#[ignore = "slow"]
fn a_rare_name_is_found_among_many_dead_letters_without_downloading_them() {
    let shop = Shop::new();
    shop.instance().start().and_then(|runner| runner.stop(CAP)).expect("it starts and stops");
    let first_ms = (UNIX_EPOCH.elapsed().expect("a time") - HOUR / 2).as_millis() as u64;
    let (mut admin, payload) = (shop.server.admin(), "1".repeat(800));
    for number in 0..900 {
        let (task, group) = match number {
            0 => ("mail", "audit"),
            440 | 450 => ("sync", "shop"),
            _ => ("mail", "shop"),
        };
        let (id, error) = (format!("{}-0", first_ms + number), format!("order {number}"));
        let message = format!(r#"{{"task_name":"{task}","payload":"{payload}"}}"#);
        let fields = ["payload", &message, "id", &id, "attempts", "1", "group", group, "error", &error];
        admin.command(&[&["XADD", "shop:queue:dead", &id], &fields[..]].concat()).text();
    }

    admin.command(&["CONFIG", "RESETSTAT"]);
    let problems = shop.diagnosis().into_iter().filter(|it| it.kind == ProblemKind::DeadLetters);
    let found = Vec::from_iter(problems.map(|it| (it.since, it.error)));
    for (oldest, latest) in [(1, 899), (440, 450)] {
        let since = UNIX_EPOCH + Duration::from_millis(first_ms + oldest);
        assert!(found.contains(&(Some(since), Some(format!("order {latest}")))), "{found:?}");
    }

    let stats = admin.command(&["INFO", "stats"]);
    let sent = stats.text().lines().find_map(|line| line.strip_prefix("total_net_output_bytes:"));
    let sent: usize = sent.and_then(|bytes| bytes.parse().ok()).expect("a number");
    assert!(sent < 450 * payload.len(), "{sent} bytes");
}

#[test]
#[ignore = "slow"]
fn a_final_task_that_misses_members_is_not_requeued_and_the_advice_works() {
    let (shop, is_fixed) = (Shop::new(), Arc::<AtomicBool>::default());
    let works = Arc::clone(&is_fixed);
    let send =
        move |_: &Context, _: u32| works.load(Ordering::SeqCst).then_some(()).ok_or(Retry::never("down"));
    let export = |context: &Context, _: u32| -> TaskResult {
        let batch = context.finished_batch().ok_or("not a final task")?;
        if batch.dead == 0 { Ok(()) } else { Err(Retry::never("a mail is missing").into()) }
    };
    let runner = shop.instance().task("mail", send).task("export", export).start().expect("it starts");
    let (export, mail) = (Task::<u32>::new("export"), Task::<u32>::new("mail"));
    let mut batch = shop.client.batch(&export, &1).expect("a batch");
    batch.add(&mail, &1).expect("a member");
    batch.seal().expect("it is sealed");
    shop.wait_until(|stats| stats.dead_letters == 2);

    is_fixed.store(true, Ordering::SeqCst);
    let problem = shop.reports("dead_letters", &["final task of batch", "new batch"]);
    assert!(problem["command"].to_string().contains("dead list"), "{problem}");
    shop.paste_everything();
    completes(&runner, 1);

    shop.client.batch(&export, &1).expect("a batch").seal().expect("it is sealed");
    completes(&runner, 2);
    assert_eq!(shop.client.delete_dead_letters(&DeadLetterFilter::all().task("export")).expect("a count"), 1);
    shop.has_no_problem();
}

#[test]
#[ignore = "slow"]
fn an_outage_of_twelve_hours_can_be_requeued_among_the_letters_of_another_task() {
    let shop = Shop::new();
    shop.instance().start().and_then(|runner| runner.stop(CAP)).expect("it starts and stops");
    for minutes in (1..800).rev() {
        let is_mail = minutes <= 720 && minutes % 32 == 1;
        let message = if is_mail { MAIL } else { r#"{"task_name":"sync","payload":1}"# };
        shop.add_raw_letter(minutes * MINUTE, message, "down", &[]);
    }

    let command = shop.command_for_letters_of("mail");
    // One mail every 32 minutes, from 705 minutes ago.
    assert!(shop.shell(&command).1.contains("requeued 23 "), "{command}");
}

#[test]
#[ignore = "slow"]
fn the_requeue_of_an_outage_includes_a_letter_that_was_migrated_during_it() {
    let shop = Shop::new();
    shop.instance().start().and_then(|runner| runner.stop(CAP)).expect("it starts and stops");
    let died = id_from(115 * MINUTE, 0);
    for minutes in [95, 63, 50, 32, 1] {
        let extra: &[&str] = if minutes == 50 { &["migrated", &died] } else { &[] };
        shop.add_raw_letter(minutes * MINUTE, MAIL, "down", extra);
    }

    let command = shop.command_for_letters_of("mail");
    assert!(shop.shell(&command).1.contains("requeued 5 "), "{command}");
}

#[test]
#[ignore = "slow"]
fn a_name_in_a_nested_object_does_not_hide_a_dead_letter() {
    let shop = Shop::new();
    shop.instance().start().and_then(|runner| runner.stop(CAP)).expect("it starts and stops");
    let nested = r#"{"parent":{"task_name":"mail"},"task_name":"sync","payload":1}"#;
    for seconds in (1..=300).rev() {
        shop.add_raw_letter(
            Duration::from_secs(seconds),
            if seconds == 150 { nested } else { MAIL },
            "down",
            &[],
        );
    }

    assert!(shop.command_for_letters_of("sync").contains("--task sync"));
}

fn shop_with_dead_mails(errors: &[&str]) -> Shop {
    let shop = Shop::new();
    let runner = shop.instance().task("mail", succeed).start().expect("it starts");
    // Without a term, nothing shows that the group exists.
    runner.elector().wait_for_leadership(CAP).expect("it leads");
    // They are a millisecond apart, so an age would be wrong by the time it is pasted.
    let first_ms = (UNIX_EPOCH.elapsed().expect("a time") - MINUTE).as_millis();
    let mut admin = shop.server.admin();
    for (ms, error) in (first_ms..).zip(errors) {
        let id = format!("{ms}-0");
        let fields = ["payload", MAIL, "id", &id, "attempts", "1", "group", "shop", "error", error];
        admin.command(&[&["XADD", "shop:queue:dead", &id], &fields[..]].concat()).text();
    }
    shop
}

#[test]
fn the_printed_requeues_alone_reach_an_outage_that_another_error_has_followed() {
    let shop = shop_with_dead_mails(&[&["HTTP 503"; 200][..], &["no such address"]].concat());
    for (error, count) in [("no such address", 1), ("HTTP 503", 200)] {
        let problem = shop.reports("dead_letters", &[error]);
        let (_, out, err) = shop.shell(problem["command"].as_str().expect("a command"));
        assert!(out.contains(&format!("requeued {count} ")), "{problem}: {out}{err}");
    }
}

#[test]
fn a_printed_requeue_finds_its_letters_later_and_the_text_offers_those_of_earlier_causes() {
    let (bad, down, slow) = (["no such address"], ["HTTP 503"; 200], ["timeout"]);
    // The errors in their order, and how many letters there are from the first one with the latest error.
    for (errors, selected) in [
        ([&bad[..], &down].concat(), 200),
        ([&down[..], &bad].concat(), 1),
        ([&bad[..], &slow, &down, &slow].concat(), 202),
    ] {
        let shop = shop_with_dead_mails(&errors);
        let requeues = |command: &str, count: usize| {
            let (_, out, err) = shop.shell(command);
            assert!(out.contains(&format!("requeued {count} ")), "{command}: {out}{err}");
        };

        let problem = shop.reports("dead_letters", &[]);
        requeues(problem["command"].as_str().expect("a command"), selected);

        let advice = problem["advice"].as_str().expect("a text");
        let time = advice.split(' ').find_map(|word| word.strip_suffix("Z.")).expect(advice);
        let wider = format!("taskrunner queue dead requeue --group shop --queue queue --newer-than {time}Z");
        requeues(&wider, errors.len() - selected);
    }
}

#[test]
fn dead_letters_are_selected_by_a_time_with_any_offset() {
    let shop = Shop::new();
    // Its id is 2001-09-09T01:46:40Z.
    shop.server.command(&["XADD", "shop:queue:dead", "1000000000000-0", "payload", MAIL]).text();
    for (options, status, words) in [
        ("--newer-than 2001-09-09T01:46:40Z", 0, "delete 1 "),
        ("--newer-than 2001-09-09T01:46:40.001Z", 0, "delete 0 "),
        ("--newer-than '2001-09-09 03:46:40+02:00' --older-than 1d", 0, "delete 1 "),
        ("--older-than 2001-09-09T01:46:39Z", 0, "delete 0 "),
        ("--older-than 2001-09-09T01:46:41Z", 0, "delete 1 "),
        ("--older-than 9000-01-01T00:00:00Z", 0, "in the future"),
        ("--newer-than 2002-01-01T00:00:00Z --older-than 2001-01-01T00:00:00Z", 0, "is later than"),
        ("--newer-than 2001-09-09T01:46:40", 2, "UTC offset"),
    ] {
        let (found, out, err) = shop
            .shell(&format!("taskrunner queue dead delete --group shop --queue queue --dry-run {options}"));
        let text = out + &err;
        assert!(found == status && text.contains(words), "{options}: {text}");
    }
}
