//! A program stores schedules at run time.

use std::sync::mpsc;
use std::time::Duration;

use serde::Serialize;
use taskrunner::runner::{
    AnyTask, Client, Context, Error, ErrorKind, Missed, Schedule, ScheduleInfo, Task, TaskRunner, TestClient,
};

use crate::harness::{LIMIT, Redis, distant_interval, wait_for};

const _: fn(&Client, &str) -> Result<bool, Error> = Client::remove_schedule;
const _: fn(&Client, &str) -> Result<Option<ScheduleInfo>, Error> = Client::schedule;
const _: fn(&Client, &str, usize) -> Result<Vec<ScheduleInfo>, Error> = Client::schedules_after;

fn set(
    client: &Client,
    task: impl Into<AnyTask>,
    payload: &(impl Serialize + ?Sized),
    name: &str,
) -> Result<(), Error> {
    client.set_schedule(
        task,
        payload,
        Schedule::cron("0 8 * * *", "Asia/Tokyo").name(name).missed(Missed::Skip),
    )
}

fn connect(redis: &Redis) -> Client {
    Client::builder(redis.url(), "example").call_limit(LIMIT).connect().unwrap()
}

#[test]
fn schedules_are_set_listed_and_removed_with_and_without_a_server() {
    let redis = Redis::start();
    for client in [&connect(&redis), &*TestClient::new()] {
        for (name, payload) in [("c", "old"), ("a", "old"), ("b", "old"), ("a", "new")] {
            set(client, "report", payload, name).unwrap();
        }
        let found = client.schedule("a").unwrap().unwrap();
        assert_eq!([found.task, found.payload, found.timing], ["report", "\"new\"", "0 8 * * * Asia/Tokyo"]);
        assert!(found.stored && found.missed == Missed::Skip && found.next.is_some());

        let page =
            |after| Vec::from_iter(client.schedules_after(after, 2).unwrap().into_iter().map(|it| it.name));
        assert_eq!(page(""), ["a", "b"]);
        assert_eq!(page("b"), ["c"]);

        assert!(client.remove_schedule("a").unwrap());
        assert!(!client.remove_schedule("a").unwrap());
        assert_eq!(client.schedule("a").unwrap(), None);
        set(client, "report", &(), &"n".repeat(512)).unwrap();
        assert_eq!(set(client, "report", &(), "").unwrap_err().kind(), ErrorKind::Permanent);
    }
}

#[test]
fn a_schedule_is_found_in_any_queue_and_keeps_its_pause() {
    let redis = Redis::start();
    let client = connect(&redis);
    let report = Task::<u32>::new("report").queue("reports");
    let reports = client.for_queue("reports").unwrap();
    set(&client, &report, &1, "acme").unwrap();
    client.pause_schedule("acme").unwrap();
    set(&client, &report, &2, "acme").unwrap();
    assert!(reports.schedules().unwrap()[0].paused);

    client.resume_schedule("acme").unwrap();
    assert!(!client.schedule("acme").unwrap().unwrap().paused);
    client.run_schedule("acme").unwrap();
    assert_eq!(reports.stats().unwrap().length, 1);
    assert!(client.remove_schedule("acme").unwrap());
}

#[test]
fn a_runner_runs_a_stored_schedule_and_keeps_its_declared_one() {
    let redis = Redis::start();
    let (report, runs) = mpsc::channel();
    let _runner = TaskRunner::builder(redis.url(), "example")
        .call_limit(LIMIT)
        .task("report", move |context: &Context, number: u32| report.send((number, context.due().is_some())))
        .periodic("report", &1, Schedule::every(distant_interval()).name("declared"))
        .start()
        .unwrap();

    let client = connect(&redis);
    assert!(!wait_for(|| client.schedule("declared").unwrap()).stored);
    assert_eq!(set(&client, "report", &2, "declared").unwrap_err().kind(), ErrorKind::Permanent);
    assert_eq!(client.remove_schedule("declared").unwrap_err().kind(), ErrorKind::Permanent);

    client.set_schedule("report", &3, Schedule::every(Duration::from_millis(50))).unwrap();
    assert_eq!(runs.recv_timeout(LIMIT), Ok((3, true)));
}
