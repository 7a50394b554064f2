//! Programs that look into queues and change them.

use taskrunner::election::{GroupKind, RedisStore};
use taskrunner::runner::{
    DeadLetterFilter, DeadLetterSummary, HistorySpan, Monitor, TaskLookup, TaskQuery, TaskState,
};

use super::HOUR;
use super::shop::{Shop, instance, producer, succeed};
use crate::harness::{LIMIT, Redis, wait_for, wait_until};

#[test]
fn an_inspector_finds_a_task_in_every_state() {
    let shop = Shop::open();
    let inspector = producer(&shop.redis).inspector();
    for (name, queue, id) in shop.tasks() {
        let state: TaskState = name.parse().unwrap();
        assert!(state.as_str() == name && TaskState::ALL.contains(&state));
        assert_eq!(TaskState::QUEUED.contains(&state), !["running", "dead"].contains(&name));
        wait_until(|| inspector.task(queue, id).unwrap().is_some_and(|task| task.state == state));
        wait_until(|| {
            inspector.list(queue, &TaskQuery::new(state)).unwrap().tasks.iter().any(|it| it.id == id)
        });
    }
    assert!(matches!(inspector.task_within("bulk", &shop.waiting, LIMIT), Ok(TaskLookup::Found(_))));
    assert!(inspector.group_exists().unwrap() && inspector.queue_names().unwrap() == ["bulk", "queue"]);
    let [bulk, main] = wait_for(|| inspector.queues().ok()).try_into().unwrap();
    assert!(
        bulk.name == "bulk" && !bulk.stats.is_served() && main.stats.limits[0].kind() == "concurrency_by"
    );
    let [instance] = wait_for(|| inspector.instances().ok().filter(|it| !it.is_empty())).try_into().unwrap();
    assert!(instance.host == "web-1" && instance.running.iter().any(|task| task.id == shop.running));

    assert!(inspector.pause("bulk").unwrap() && inspector.resume("bulk").unwrap());
    assert_eq!(inspector.purge("bulk", TaskState::QUEUED, drop).unwrap(), 1);
    assert!(matches!(inspector.task_within("bulk", &shop.waiting, LIMIT), Ok(TaskLookup::NotFound)));
}

#[test]
fn dead_letters_are_selected_by_cause() {
    let shop = Shop::open();
    let (client, mut summary) = (producer(&shop.redis), DeadLetterSummary::default());
    client.summarize_dead_letters(&mut summary, LIMIT).unwrap();
    assert_eq!((summary.total(), summary.others(), summary.is_complete()), (1, 0, true));
    let [cause] = summary.causes().try_into().unwrap();
    assert_eq!((&*cause.task, cause.count, &cause.newest_task_id), ("doomed", 1, &shop.dead));
    let all = DeadLetterFilter::all;
    for (filter, count) in [
        (all().cause(&cause.task, &cause.pattern), 1),
        (all().cause("other", &cause.pattern), 0),
        (all().own_group().up_to(summary.newest_id().unwrap()), 1),
        (all().task_id(&shop.dead), 1),
        (all().task_id(&shop.failing), 0),
    ] {
        assert_eq!(client.dead_letters(&filter, 10).unwrap().len(), count);
    }
}

#[test]
fn a_monitor_reads_every_group_and_its_history() {
    let redis = Redis::start();
    let runner = instance(&redis).task("mail", succeed).start().unwrap();
    runner.elector().wait_for_leadership(LIMIT).unwrap();
    runner.dispatch("mail", &1).unwrap();
    wait_until(|| runner.activity().done == 1);
    let monitor = Monitor::new(RedisStore::open(&redis.url()).unwrap());
    let group = wait_for(|| monitor.groups().ok()?.pop().filter(|it| it.kind == Some(GroupKind::Queue)));
    wait_until(|| monitor.queues(&group).is_ok_and(|it| it.get("queue").is_some_and(Result::is_ok)));
    // An instance writes its history when it stops.
    _ = runner.stop(LIMIT);
    let client = monitor.client("example").unwrap();
    for (span, step, length) in [(HistorySpan::Hour, HOUR / 60, 60), (HistorySpan::Day, HOUR / 6, 144)] {
        let history = wait_for(|| client.history(span).ok());
        assert_eq!((history.step, history.points.len()), (step, length));
        assert_eq!(history.points.iter().filter_map(|point| point.succeeded).sum::<u64>(), 1);
        assert!(history.growing_since().is_none());
    }
}
