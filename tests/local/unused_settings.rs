//! A setting that has no effect gets one warning, which names its setter.

use std::time::Duration;

use harness::electors::{follows, idles, leads, steady};
use harness::warnings::{Logged, warnings};
use harness::{in_own_process, wait_until};
use taskrunner::election::{Credentials, MemoryStore, RedisStore, Shards};
use taskrunner::runner::{Builder, Schedule, Task, TaskResult, TaskRunner, TestClient};

const HOUR: Duration = Duration::from_secs(3600);
/// Nothing connects to it.
const URL: &str = "redis://127.0.0.1:1";

/// Checks that each text is in one warning, and that there is no other. Then forgets them.
#[track_caller]
fn expect_warnings(logged: &Logged, texts: &[&str]) {
    let lines = std::mem::take(&mut *logged.lock().expect("no panic"));
    for text in texts {
        assert_eq!(lines.iter().filter(|line| line.contains(text)).count(), 1, "{text}: {lines:#?}");
    }
    assert_eq!(lines.len(), texts.len(), "{lines:#?}");
}

#[test]
fn a_runner_warns_of_each_function_that_is_replaced() {
    in_own_process(|| {
        type Setter = fn(Builder) -> Builder;
        let logged = warnings();
        let setters: [(&str, Setter); 7] = [
            ("election", |builder| builder.election(|election| election)),
            ("on_error", |builder| builder.on_error(|_| ())),
            ("on_measured", |builder| builder.on_measured(|_| ())),
            ("on_long_queue", |builder| builder.on_long_queue(HOUR, |_| ())),
            ("on_dead_letter", |builder| builder.on_dead_letter(|_| ())),
            ("on_failed_task", |builder| builder.on_failed_task(|_| TaskResult::Ok(()))),
            ("capacity", |builder| builder.capacity(|_| 1)),
        ];
        for (name, set) in setters {
            set(TaskRunner::builder(URL, "shop")).for_test().expect("valid options");
            expect_warnings(logged, &[]);
            set(set(set(TaskRunner::builder(URL, "shop")))).for_test().expect("valid options");
            expect_warnings(logged, &[&format!("group \"shop\": {name}() is set more than once")]);
        }
    });
}

#[test]
fn the_other_builders_warn_of_a_replaced_function_too() {
    in_own_process(|| {
        let logged = warnings();
        let every = steady(&MemoryStore::new()).candidate(false).every(HOUR, |_| Ok(()));
        drop(every.retry_backoff(|_| HOUR).retry_backoff(|_| HOUR).start().expect("valid options"));
        expect_warnings(logged, &["retry_backoff() is set more than once"]);

        drop(TestClient::new().on_dead_letter(|_| ()).on_dead_letter(|_| ()));
        expect_warnings(logged, &["on_dead_letter() is set more than once"]);

        // Programs build a task for each dispatch.
        for _ in 0..2 {
            let task = Task::new("mail").backoff(|_| HOUR).backoff(|_| HOUR);
            let task = task.unique_by(HOUR, u8::to_string).unique_by(HOUR, u8::to_string).unique(HOUR);
            task.dispatch(&TestClient::new(), &1_u8).expect("it is dispatched");
        }
        expect_warnings(logged, &["backoff() is set more", "unique_by() is set more", "unique() replaces"]);

        let declared = Task::<()>::new("declared").backoff(|_| HOUR).backoff(|_| HOUR);
        TaskRunner::builder(URL, "shop").declare(declared).for_test().expect("valid options");
        expect_warnings(logged, &["backoff() is set more"]);

        let set_both = |store: RedisStore| {
            store
                .with_resolver(|_, _| Ok(Vec::new()))
                .with_credentials(|| Ok(Credentials::new(None, "secret")))
        };
        let store = set_both(RedisStore::open(URL).expect("a valid URL"));
        expect_warnings(logged, &[]);
        set_both(set_both(store.with_lease_prefix("app:")));
        expect_warnings(logged, &["with_resolver() is set more", "with_credentials() is set more"]);
    });
}

#[test]
fn an_observer_warns_of_the_functions_that_it_never_calls() {
    in_own_process(|| {
        let logged = warnings();
        let builder = || steady(&MemoryStore::new()).on_error(drop).on_new_leader(drop);
        drop(builder().observe().expect("valid options"));
        expect_warnings(logged, &[]);
        drop(builder().lead(|_| Ok(())).on_promote(drop).on_demote(drop).observe().expect("valid options"));
        expect_warnings(logged, &["lead() is set", "on_promote() is set", "on_demote() is set"]);
    });
}

#[test]
fn a_function_that_a_scheduled_task_has_replaced_is_logged_once() {
    in_own_process(|| {
        let (logged, client) = (warnings(), TestClient::new());
        for _ in 0..2 {
            let task = Task::<()>::new("report").unique_by(HOUR, |()| String::new()).unique(HOUR);
            client.set_schedule(task, &(), Schedule::every(HOUR)).expect("it is stored");
        }
        expect_warnings(logged, &["unique() replaces"]);
    });
}

#[test]
fn a_job_whose_handle_is_dropped_at_once_gets_one_warning() {
    in_own_process(|| {
        let logged = warnings();
        let programs: [fn(&MemoryStore); 3] = [
            |store| drop(steady(store).lead(idles).start()),
            |store| drop(steady(store).on_promote(drop).start()),
            |store| drop(Shards::builder(store, "feeds", ["a", "b"]).lead(|_, term| idles(term)).start()),
        ];
        for program in programs {
            // On a busy machine, the instance can win before it is dropped.
            wait_until(|| {
                program(&MemoryStore::new());
                !logged.with("").is_empty()
            });
            expect_warnings(logged, &["`let _ =` drops it"]);
        }
    });
}

#[test]
fn a_short_lived_instance_that_has_led_followed_or_was_stopped_gets_no_warning() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::new();
        let start = || steady(&store).lead(idles).start().expect("valid options");
        let leader = start();
        leads(&leader);
        follows(&start());
        drop(leader);
        start().stop().expect("a clean stop");
        start().set_candidate(false).expect("it withdraws");
        start().current_leader().expect("an answer");

        // Without a shard, it has no election that could show its use.
        let shards = Shards::builder(&store, "feeds", [""; 0]).lead(|_, _| Ok(()));
        shards.start().expect("valid options").wait_until_ready(Duration::ZERO).ok();
        expect_warnings(logged, &[]);
    });
}
