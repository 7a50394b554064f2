//! An occurrence is skipped only behind an unfinished task of its own schedule. Behind any other, it waits.

use std::collections::HashMap;
use std::time::{Duration, UNIX_EPOCH};

use crossbeam_channel::unbounded;
use harness::{CAP, Gate, Server, wait_until};
use taskrunner::runner::{Context, ErrorKind, Missed, Schedule, Task, TaskResult};

use super::super::{client_at, noting, on_server_and_cluster, runner_at};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn schedules_with_the_same_lock_and_times_all_run() {
    on_server_and_cluster(|_, url| {
        let (task, (work, runs)) = (Task::<String>::new("job").unique(HOUR), noting());
        let mut builder = runner_at(url).task(task, work);
        for name in ["a", "b", "c"] {
            builder = builder.periodic("job", name, Schedule::every(SECOND).name(name));
        }
        let _runner = builder.start()?;

        let mut counts = HashMap::<String, u32>::new();
        while counts.len() < 3 {
            let count = counts.entry(runs.recv_timeout(CAP)?.0).or_default();
            *count += 1;
            assert!(*count <= 2, "{counts:?}");
        }
        Ok(())
    });
}

#[test]
fn an_occurrence_waits_for_a_dispatched_task_and_covers_those_that_come_due_meanwhile() -> TaskResult {
    let server = Server::start();
    let (task, (ran, runs)) = (Task::<()>::new("job").unique(HOUR), unbounded());
    let client = client_at(&server.url());
    let work = move |context: &Context, ()| ran.send(context.due().expect("it is periodic"));
    let (report, reports) = unbounded();
    let builder = runner_at(&server.url()).on_error(move |error| _ = report.send(error.kind()));
    let runner = builder.task(task.clone(), work).start()?;
    wait_until(|| runner.is_leader());
    server.command(&["SET", "taskrunner:unique:job", "held by Go"]);
    client.set_schedule(task, &(), Schedule::every(SECOND).missed(Missed::Skip))?;

    let first = client.schedules()?[0].next.expect("a next run");
    // The leader has put it off.
    let first_ms = first.duration_since(UNIX_EPOCH)?.as_millis();
    let score = || server.command(&["ZSCORE", "g:queue:stored-due:g", "job"]).text().parse::<u128>();
    wait_until(|| score().is_ok_and(|score| score > first_ms));
    wait_until(|| first.elapsed().is_ok_and(|late| late > SECOND));
    server.command(&["DEL", "taskrunner:unique:job"]);
    assert_eq!(runs.recv_timeout(CAP)?, first);
    assert!(runs.recv_timeout(CAP)? > first + SECOND);
    assert_eq!(reports.recv_timeout(CAP)?, ErrorKind::Duplicate);
    Ok(())
}

#[test]
fn a_schedule_that_was_stored_by_name_skips_what_would_overlap_its_unique_task() -> TaskResult {
    let (server, gate, (report, reports)) = (Server::start(), Gate::new(), unbounded());
    let (held, client) = (gate.clone(), client_at(&server.url()));
    let _runner = runner_at(&server.url())
        .task(Task::<()>::new("job").unique(HOUR), move |_: &Context, ()| held.pass())
        .on_error(move |error| _ = report.send(error.kind()))
        .start()?;
    client.set_schedule("job", &(), Schedule::every(SECOND))?;
    gate.hold(|| {
        assert_eq!(reports.recv_timeout(CAP), Ok(ErrorKind::Duplicate));
        let stats = client.stats().expect("it answers");
        assert_eq!((stats.length, stats.limited, stats.failing), (1, 0, 0));
    });
    Ok(())
}
