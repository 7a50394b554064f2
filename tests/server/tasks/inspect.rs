//! Looking tasks up, listing them, and pausing and purging a queue.

mod indexes;
mod purge;

use std::time::{Duration, SystemTime};

use crossbeam_channel::{Sender, unbounded};
use harness::{BULK_CAP, CAP, Server, eventually};
use taskrunner::runner::TaskState::{Dead, Delayed, Failing, Running, Unhandled, Waiting};
use taskrunner::runner::{
    Builder, Client, Context, DeadLetterFilter, ErrorKind, Inspector, Retry, Task, TaskInfo, TaskQuery,
    TaskRunner, TaskState,
};

use super::hosted::nodes;

const HOUR: Duration = Duration::from_secs(3600);

/// The group `shop`, whose task `job` does what its payload says.
struct Shop {
    server: Server,
    url: String,
    client: Client,
    inspector: Inspector,
}

impl Shop {
    fn new() -> Self {
        let server = Server::start();
        Self::on(server.url(), server)
    }

    fn on(url: String, server: Server) -> Self {
        let client = Client::builder(&*url, "shop")
            .task("job")
            .task("other")
            .call_limit(CAP)
            .connect()
            .expect("valid options");
        Self { server, url, inspector: client.inspector(), client }
    }

    /// One node is enough for a cluster to refuse a script whose keys are in different slots.
    fn on_a_server_and_a_cluster(test: impl Fn(&Self)) {
        test(&Self::new());
        let [node] = nodes();
        test(&Self::on(node.cluster_url(), node));
    }

    /// A task that hangs ends when the sender is dropped. Every second attempt succeeds.
    fn start_with(
        &self,
        job: &Task<String>,
        configure: impl FnOnce(Builder) -> Builder,
    ) -> (TaskRunner, Sender<()>) {
        let (release, released) = unbounded();
        let builder = TaskRunner::builder(&*self.url, "shop").host("web_1").call_limit(CAP);
        let builder =
            builder.task(job, move |context: &Context, order: String| match (&*order, context.attempt()) {
                ("fail", 1) | ("keep failing", _) => Err(Retry::after(HOUR, long_error())),
                ("die", _) => Err(Retry::never(long_error())),
                ("hang", _) => released.recv().or(Ok(())),
                _ => Ok(()),
            });
        (configure(builder).start().expect("it starts"), release)
    }

    fn start(&self) -> (TaskRunner, Sender<()>) {
        self.start_with(&Task::new("job"), |builder| builder)
    }

    fn dispatch(&self, task: &str, order: &str, count: usize) -> Vec<String> {
        self.client
            .dispatch_many(task, vec![order; count])
            .into_iter()
            .map(|id| id.expect("it is added"))
            .collect()
    }

    /// Dispatches jobs that are all due at the same time.
    fn dispatch_at(&self, due: SystemTime, count: usize) -> Vec<String> {
        let sent = self.client.prepare("job").at(due).send_many(vec!["later"; count]);
        sent.into_iter().map(|sent| sent.expect("it is added").id().to_owned()).collect()
    }

    fn state(&self, id: &str) -> Option<TaskState> {
        self.inspector.task("queue", id).expect("the server answers").map(|task| task.state)
    }

    #[track_caller]
    fn wait_for_state(&self, queue: &str, id: &str, state: TaskState) -> TaskInfo {
        eventually(CAP, || match self.inspector.task(queue, id).expect("the server answers") {
            Some(task) if task.state == state => Ok(task),
            other => Err(format!("{other:?}")),
        })
    }

    /// Waits for these numbers of stream entries, failing tasks and dead letters.
    #[track_caller]
    fn settles_at(&self, expected: [u64; 3]) {
        eventually(BULK_CAP, || {
            let stats = self.client.stats().expect("the server answers");
            let found = [stats.length, stats.failing, stats.dead_letters];
            (found == expected).then_some(()).ok_or(found)
        });
    }

    /// The ids on all pages.
    fn ids(&self, mut query: TaskQuery) -> Vec<String> {
        let mut ids = Vec::new();
        loop {
            let page = self.inspector.list("queue", &query).expect("the server answers");
            ids.extend(page.tasks.into_iter().map(|task| task.id));
            let Some(cursor) = page.next else { return ids };
            query = query.after(cursor);
        }
    }

    fn keys(&self, pattern: &str) -> Vec<String> {
        self.server.command(&["KEYS", pattern]).list().iter().map(|key| key.text().to_owned()).collect()
    }
}

fn long_error() -> String {
    format!("{}the cause", "context: ".repeat(90))
}

#[test]
fn a_task_is_found_and_listed_in_every_state_with_its_details() {
    Shop::on_a_server_and_a_cluster(|shop| {
        let (runner, release) = shop.start_with(&Task::new("job"), |builder| builder.add_queue("mail"));
        let mut found = Vec::new();
        for (state, queue, name, order, attempts) in [
            (Waiting, "unserved", "job", "wait", 0),
            (Running, "mail", "job", "hang", 1),
            (Unhandled, "mail", "other", "wait", 0),
            (Delayed, "mail", "job", "wait", 0),
            (Failing, "mail", "job", "fail", 1),
            (Dead, "mail", "job", "die", 1),
        ] {
            let dispatch = shop.client.prepare(name).queue(queue).header("trace", "7");
            let sent = if state == Delayed { dispatch.delay(HOUR) } else { dispatch }
                .send(order)
                .expect("it is added");
            let task = shop.wait_for_state(queue, sent.id(), state);
            assert_eq!((&*task.queue, &*task.id, task.task.as_deref()), (queue, sent.id(), Some(name)));
            assert_eq!((&task.payload, task.attempts), (&Some(format!("{order:?}")), attempts), "{state}");
            assert_eq!(task.headers["trace"], "7");
            let has_error = task.error.as_ref().is_some_and(|error| error.contains(&long_error()));
            assert_eq!(has_error, matches!(state, Failing | Dead), "{task:?}");
            assert_eq!(task.due > Some(SystemTime::now()), matches!(state, Delayed | Failing));
            assert_eq!(task.host.as_deref(), (state == Running).then_some("web_1"));
            assert_eq!(shop.state(sent.id()), None, "it is not in the default queue");
            found.push(task);
        }
        // An instance reports the start only once a task has run for a while.
        let without_start = |mut tasks: Vec<TaskInfo>| {
            tasks.iter_mut().for_each(|task| task.started = None);
            tasks
        };
        let found = without_start(found);
        for task in &found {
            let page = shop.inspector.list(&task.queue, &TaskQuery::new(task.state)).expect("a page");
            assert_eq!((without_start(page.tasks), page.next), (vec![task.clone()], None));
        }
        let instance = eventually(CAP, || {
            shop.inspector
                .instances()
                .expect("a list")
                .pop()
                .filter(|instance| instance.is_leader)
                .ok_or("no leader")
        });
        assert_eq!((&*instance.host, &*without_start(instance.running)), (runner.host(), &found[1..2]));
        assert_eq!(instance.queues, ["queue", "mail"]);
        drop(release);
        eventually(CAP, || {
            shop.inspector
                .task("mail", &found[1].id)
                .expect("a reply")
                .is_none()
                .then_some(())
                .ok_or("running")
        });
    });
}

#[test]
fn the_queues_of_a_group_are_listed_with_their_pauses() {
    let Shop { server, client, inspector, .. } = &Shop::new();
    assert!(!inspector.group_exists().expect("a reply"));
    client.prepare("job").queue("mail").send("wait").expect("it is added");
    assert!(inspector.group_exists().expect("a reply"));
    assert_eq!([(); 2].map(|()| inspector.pause("bulk").expect("a reply")), [true, false]);
    let queues = inspector.queues().expect("a list");
    let queues =
        Vec::from_iter(queues.iter().map(|queue| (&*queue.name, queue.stats.is_paused, queue.stats.length)));
    assert_eq!(queues, [("bulk", true, 0), ("mail", false, 1), ("queue", false, 0)]);
    assert_eq!([(); 2].map(|()| inspector.resume("bulk").expect("a reply")), [true, false]);
    server.command(&["SET", "shop:bulk", "not a stream"]);
    assert_eq!(inspector.queue_names().expect("a list"), ["bulk", "mail", "queue"]);
    assert_eq!(inspector.instances().expect("a broken queue is skipped"), []);
}

#[test]
fn a_cursor_skips_and_repeats_nothing_when_earlier_tasks_disappear() {
    let shop = Shop::new();
    let (runner, _release) = shop.start();
    let [failing, dead] = ["fail", "die"].map(|order| shop.dispatch("job", order, 20));
    shop.settles_at([0, 20, 20]);
    runner.stop(CAP).expect("it stops");
    let [running, waiting] = [(); 2].map(|()| shop.dispatch("job", "wait", 20));
    // The last consumer holds tasks that were handed back, which are waiting again.
    for consumer in ["shop_b_1", "shop_a_1", "shop:returned"] {
        shop.server.command(&[
            "XREADGROUP",
            "GROUP",
            "shop",
            consumer,
            "COUNT",
            "10",
            "STREAMS",
            "shop:queue",
            ">",
        ]);
    }
    let delayed = shop.dispatch_at(SystemTime::now() + HOUR, 20);
    for (state, mut expected) in
        [(Waiting, waiting), (Running, running), (Delayed, delayed), (Failing, failing), (Dead, dead)]
    {
        let query = TaskQuery::new(state).limit(3);
        let first = shop.inspector.list("queue", &query).expect("a page");
        assert_eq!(first.tasks.len(), 3);
        for task in &first.tasks {
            shop.client.cancel(&task.id).expect("a reply");
            let deleted = shop.client.delete_dead_letters(&DeadLetterFilter::all().task_id(&task.id));
            assert_eq!(deleted.expect("a reply"), u64::from(state == Dead));
        }
        let mut ids = shop.ids(query.after(first.next.expect("more pages")));
        ids.extend(first.tasks.into_iter().map(|task| task.id));
        ids.sort();
        expected.sort();
        assert_eq!(ids, expected, "{state}");
    }
}

#[test]
fn a_filtered_page_examines_a_bounded_number_of_tasks() {
    let shop = Shop::new();
    shop.dispatch("other", "wait", 5001);
    let jobs = shop.dispatch("job", "wait", 5);
    let query = TaskQuery::new(Waiting).task("job").limit(2);
    let first = shop.inspector.list("queue", &query).expect("a page");
    assert_eq!(first.tasks, []);
    let query = query.after(first.next.expect("more pages"));
    assert_eq!(shop.inspector.list("queue", &query).expect("a page").tasks.len(), 2);
    shop.dispatch("job", "after the first page", 1);
    assert_eq!(shop.ids(query), jobs);
}

#[test]
fn bad_input_is_refused_and_unreadable_tasks_can_be_listed_and_purged() {
    let shop = Shop::new();
    shop.server.command(&["XADD", "shop:queue", "7-0", "payload", "{"]);
    shop.server.command(&["XADD", "shop:queue:dead", "8-0", "odd", "field"]);
    shop.server.command(&["ZADD", "shop:queue:retries:shop", "inf", "odd"]);
    shop.server.command(&["ZADD", "taskrunner:shop:delayed_tasks", "-inf", "odd"]);
    for id in ["", " ", "*", "7", "+", "\"", "99999999999999999999999-0"] {
        assert_eq!(shop.state(id), None, "{id:?}");
    }
    assert_eq!(
        [Waiting, Dead, Failing, Delayed].map(|state| shop.ids(TaskQuery::new(state))),
        [["7-0"], ["8-0"], [""], [""]]
    );
    let other_cursor = shop.inspector.list("queue", &TaskQuery::new(Waiting).limit(1)).expect("a page").next;
    for error in [
        shop.inspector.list("queue", &TaskQuery::new(Dead).after(other_cursor.expect("a cursor"))).err(),
        shop.inspector.list("queue", &TaskQuery::new(Dead).after("ü")).err(),
        shop.inspector.pause("").err(),
        shop.inspector.purge("queue", TaskState::ALL, drop).err(),
        "done".parse::<TaskState>().err(),
    ] {
        assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::Permanent));
    }
    assert_eq!(shop.inspector.purge("queue", &[Waiting, Dead, Failing, Delayed], drop).expect("a purge"), 4);
}

#[test]
fn a_large_payload_is_left_out_of_lists_but_not_of_a_lookup() {
    let shop = Shop::new();
    let id = shop.dispatch("job", &"x".repeat(1 << 20), 1).remove(0);
    let page = shop.inspector.list("queue", &TaskQuery::new(Waiting).task("job")).expect("a page");
    assert!(page.tasks[0].payload.is_none());
    assert_eq!(
        shop.wait_for_state("queue", &id, Waiting).payload.map(|payload| payload.len()),
        Some(2 + (1 << 20))
    );
}
