//! A test client runs what a runner's builder has registered.

use std::sync::{Arc, Mutex};

use taskrunner::runner::{Builder, Context, ErrorKind, Queue, Retry, Schedule, Task, TaskResult, TaskRunner};

fn order() -> Task<u32> {
    Task::new("order").queue("orders")
}

fn builder() -> Builder {
    let confirm = |context: &Context, number: u32| context.then(Task::<u32>::new("mail"), &number);
    TaskRunner::builder("redis://127.0.0.1:1", "shop").task(order(), confirm)
}

fn mail(_: &Context, number: u32) -> TaskResult {
    if number == 0 { Err(Retry::never("no address").into()) } else { Ok(()) }
}

#[test]
fn all_tasks_and_their_follow_ups_run_inside_the_hooks() -> TaskResult {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let (ran, dead) = (Arc::clone(&seen), Arc::clone(&seen));
    let client = builder()
        .add_queue("orders")
        .task("mail", mail)
        .on_dispatch(|_, headers| _ = headers.insert("trace".to_owned(), "t".to_owned()))
        .middleware(move |context, next| {
            let trace = context.header("trace").unwrap_or_default();
            ran.lock().expect("not poisoned").push(format!("{} {} {trace}", context.task(), context.queue()));
            next.run()
        })
        .on_dead_letter(move |task| {
            dead.lock().expect("not poisoned").push(format!("dead {}", task.attempts()));
        })
        .for_test()?;
    // By its name, it has the options of its registration.
    client.dispatch("order", &1)?;
    assert_eq!(client.run_all()?, 2);
    order().dispatch(&client, &0)?;
    assert_eq!(client.run_all().map_err(|error| error.kind()), Err(ErrorKind::Failed));
    let expected = ["order orders t", "mail queue t", "order orders t", "mail queue t", "dead 1"];
    assert_eq!(*seen.lock().expect("not poisoned"), expected);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_task_that_would_wait_for_ever_fails_the_test() -> TaskResult {
    let run = |builder: Builder| {
        let client = builder.for_test()?;
        order().dispatch(&client, &1)?;
        client.run_all()
    };
    let error = |builder| run(builder).expect_err("it cannot run").to_string();
    assert!(error(builder().add_queue("other").task("mail", mail)).contains("add it with add_queue()"));
    assert!(error(builder().add_queue("orders")).contains("task \"mail\" has no handler"));
    assert_eq!(run(builder().add_queue(Queue::named("orders").weight(0)).declare("mail"))?, 1);
    let endless = |context: &Context, _: u32| context.then(order(), &1);
    assert!(error(builder().add_queue("orders").task("mail", endless)).contains("after 1000 rounds"));
    Ok(())
}

#[test]
fn options_that_a_start_would_refuse_are_refused() {
    let nightly = || Schedule::cron("0 3 * * *", "UTC");
    for builder in [
        builder().workers(0),
        builder().periodic("unknown", &1, nightly()),
        builder().periodic(order(), "x", nightly()),
    ] {
        assert_eq!(builder.for_test().map(drop).map_err(|error| error.kind()), Err(ErrorKind::Permanent));
    }
}
