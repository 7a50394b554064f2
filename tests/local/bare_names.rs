//! A bare name drops no option, and an option that cannot hold is refused.

use std::time::Duration;

use taskrunner::runner::{Builder, Context, ErrorKind, Queue, Schedule, Task, TaskResult, TaskRunner};

const HOUR: Duration = Duration::from_secs(3600);
/// Nothing connects to it.
const URL: &str = "redis://127.0.0.1:1";

fn succeeds(_: &Context, (): ()) -> TaskResult {
    Ok(())
}

#[test]
fn a_name_in_a_workflow_has_its_declared_options() -> TaskResult {
    let unique = |name: &str| Task::<()>::new(name).unique(HOUR);
    let in_bulk = |name: &str| Task::<()>::new(name).queue("bulk");
    let client = TaskRunner::builder(URL, "shop")
        .add_queue("bulk")
        .task("first", move |context: &Context, (): ()| {
            context.then::<(), ()>("next", &())?;
            context.then::<(), ()>("next", &())
        })
        .task(unique("next"), succeeds)
        .task(in_bulk("member"), succeeds)
        .task(in_bulk("final"), succeeds)
        .for_test()?;

    client.dispatch("first", &())?;
    assert_eq!(client.run_all()?, 2, "the duplicate is dropped");

    let mut batch = client.batch::<(), ()>("final", &())?;
    batch.add::<(), ()>("member", &())?;
    batch.seal()?;
    assert_eq!(client.dispatched_to("bulk", in_bulk("member")).len(), 1);
    client.run(in_bulk("member"), succeeds)?;
    assert_eq!(client.dispatched_to("bulk", in_bulk("final")).len(), 1);
    Ok(())
}

#[test]
fn a_handler_with_a_bare_name_takes_the_options_that_its_builder_has() -> TaskResult {
    let report = Task::<()>::new("report").unique(HOUR);
    let by_name = || TaskRunner::builder(URL, "shop").task("report", succeeds);
    for builder in [by_name().declare(&report), by_name().periodic(&report, &(), Schedule::every(HOUR))] {
        let client = builder.for_test()?;
        client.dispatch("report", &())?;
        assert_eq!(client.dispatch("report", &()).map_err(|error| error.kind()), Err(ErrorKind::Duplicate));
    }
    Ok(())
}

#[test]
fn a_runner_that_names_no_queue_is_refused_if_a_handler_needs_one() {
    let builder = || TaskRunner::builder(URL, "shop").task(Task::new("report").queue("bulk"), succeeds);
    let error = builder().for_test().expect_err("it is refused").to_string();
    assert!(error.contains(r#"add .add_queue("bulk") to its builder"#), "{error}");

    let left_to_others = Queue::named("bulk").weight(0);
    for has_chosen in [builder().add_queue(left_to_others), builder().queue(Queue::named("mail"))] {
        has_chosen.for_test().expect("valid options");
    }
}

#[test]
fn options_of_periodic_that_conflict_with_the_declared_ones_are_refused() {
    let plain = || Task::<()>::new("report");
    let defined = || plain().retries(7);
    let builder = || TaskRunner::builder(URL, "shop").add_queue("bulk").add_queue("mail");
    let schedule =
        |builder: Builder, given: &Task<()>| builder.periodic(given, &(), Schedule::every(HOUR)).for_test();
    let cases = [
        ("unique", defined(), plain().unique(HOUR)),
        ("unique", plain().unique(2 * HOUR), plain().unique(HOUR)),
        ("unique_by", plain().unique(HOUR), plain().unique_by(HOUR, |()| String::new())),
        ("queue", plain().queue("mail"), plain().queue("bulk")),
        ("reservation_timeout", defined(), plain().reservation_timeout(HOUR)),
        ("retries", defined(), plain().retries(0)),
        ("backoff", defined(), plain().backoff(|_| HOUR)),
        ("timeout", defined(), plain().timeout(HOUR)),
        ("concurrency", plain().concurrency(2), plain().concurrency(1)),
        ("coalesce_by", defined(), plain().coalesce_by(|()| "all".to_owned())),
    ];
    for (setter, declared, given) in cases {
        let error = schedule(builder().task(declared, succeeds), &given).expect_err(setter).to_string();
        assert!(error.contains(&format!("with another {setter}() than")), "{error}");

        schedule(builder().task(&given, succeeds), &given).expect("they agree");
        schedule(builder().task(&given, succeeds), &plain()).expect("a name declares nothing");
    }

    schedule(builder().declare(defined()), &plain().retries(0)).expect("its workers have their own retries");
}

#[test]
fn options_of_a_stored_schedule_that_conflict_with_the_declared_ones_are_refused() -> TaskResult {
    let plain = || Task::<()>::new("report");
    let client =
        TaskRunner::builder(URL, "shop").declare(plain().queue("mail")).declare("bare").for_test()?;
    let set = |task: Task<()>| client.set_schedule(task, &(), Schedule::every(HOUR));

    set(plain())?;
    set(plain().queue("mail").retries(0))?;
    set(Task::new("undeclared").unique(HOUR))?;
    set(Task::new("bare").queue("bulk"))?;
    assert_eq!(client.for_queue("bulk")?.schedules_after("", 10)?.len(), 1);

    let error = set(plain().queue("bulk").unique(HOUR)).expect_err("it is refused").to_string();
    assert!(error.contains("with another queue() and unique() than"), "{error}");
    Ok(())
}
