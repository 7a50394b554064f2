//! The task engine on real servers.

mod acl;
mod autoscale;
mod bare_names;
mod bulk;
mod by_id;
mod callbacks;
mod cancel;
mod cancel_order;
mod capacity;
mod changing_pace;
mod clients;
mod cluster;
mod coalescing;
mod confirmed;
mod crashes;
mod dead_letters;
mod deploys;
mod distance;
mod durable;
pub(crate) mod endings;
mod eviction;
mod exclusion;
mod exiting;
mod expiry;
mod failovers;
mod failures;
mod fetching;
mod finished;
mod full;
mod guards;
mod hosted;
mod hostile;
mod idempotency;
mod ids;
mod inspect;
mod late_workers;
mod leader;
mod lifecycle;
mod limits;
pub(crate) mod metrics;
mod middleware;
mod migration;
mod model;
mod monitor;
mod outages;
mod payloads;
mod periodic;
mod predictions;
mod queue_commands;
mod queue_options;
mod queues;
mod refusals;
mod replicated;
mod retries;
mod round_trips;
mod routing;
mod settling;
mod shortcuts;
mod silence;
mod stats;
mod stats_round_trips;
mod stopping;
#[cfg(target_os = "linux")]
mod thread_limit;
mod timeouts;
mod traffic;
mod transactions;
mod unfinished;
mod unique;
mod unreadable;
mod wire;
mod work;
mod worker_caps;
mod workflows;

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::{CAP, Reply, Server, eventually, unique_group, wait_until};
use taskrunner::runner::{
    Builder, Client, ClientBuilder, Context, Error, ErrorKind, Next, Queue, TaskQuery, TaskResult,
    TaskRunner, TaskState,
};

/// The usual reclaim delay. It is longer than any test, so a stalled machine repeats no task.
const NO_RECLAIM: Duration = Duration::from_secs(60);

/// A reclaim delay that a test can wait for. With it, a task may run twice on a busy machine.
pub(crate) const RECLAIM: Duration = Duration::from_secs(1);

/// The default call limit, for tests that wait until a call times out. The others use [`CAP`].
const CALL_LIMIT: Duration = Duration::from_secs(2);

/// A server with one group and its queue. It records the errors of the instances that it builds.
pub(crate) struct QueueFixture {
    pub(crate) server: Server,
    pub(crate) group: String,
    errors: Arc<Mutex<Vec<Error>>>,
}

/// What remains in a queue's stream.
#[derive(Debug, PartialEq)]
pub(crate) struct Remaining {
    pub(crate) entries: i64,
    /// The entries that were delivered but not acknowledged.
    pub(crate) pending: i64,
}

impl Remaining {
    pub(crate) const NONE: Self = Self { entries: 0, pending: 0 };
}

/// The stream of a fixture's queue.
pub(crate) const STREAM: &str = "tests:queue";
/// The stream of its dead letters.
pub(crate) const DEAD: &str = "tests:queue:dead";

impl QueueFixture {
    pub(crate) fn new(test: &str) -> Self {
        Self::on(Server::start(), test)
    }

    pub(crate) fn on(server: Server, test: &str) -> Self {
        Self { server, group: unique_group(test), errors: Arc::default() }
    }

    pub(crate) fn queue(&self) -> Queue {
        Queue::new("tests", "queue").reclaim_delay(NO_RECLAIM)
    }

    /// An instance whose errors are recorded. Its stop does not wait for tasks that run until they are asked to end.
    pub(crate) fn builder(&self) -> Builder {
        let errors = Arc::clone(&self.errors);
        TaskRunner::builder(self.server.url(), self.group.as_str())
            .queue(self.queue())
            .call_limit(CAP)
            .interrupt_after(Duration::ZERO)
            .on_error(move |error| errors.lock().expect("no test panics with it").push(error.clone()))
    }

    /// An instance that takes over idle entries after [`RECLAIM`].
    pub(crate) fn reclaiming_builder(&self) -> Builder {
        self.builder().queue(self.queue().reclaim_delay(RECLAIM))
    }

    pub(crate) fn client(&self) -> ClientBuilder {
        Client::builder(self.server.url(), self.group.as_str()).queue(self.queue()).call_limit(CAP)
    }

    /// The messages of the errors of this kind that instances have reported so far.
    pub(crate) fn errors(&self, kind: ErrorKind) -> Vec<String> {
        let errors = self.errors.lock().expect("no test panics with it");
        errors.iter().filter(|error| error.kind() == kind).map(ToString::to_string).collect()
    }

    /// Waits for an error of this kind whose message contains `part`, and returns the message.
    #[track_caller]
    pub(crate) fn wait_for_error(&self, kind: ErrorKind, part: &str) -> String {
        eventually(CAP, || {
            let reported = self.errors(kind);
            reported.iter().find(|text| text.contains(part)).cloned().ok_or((part.to_owned(), reported))
        })
    }

    /// Asserts that each transient error so far is about a full server. Redis 8.8 then also refuses subscriptions.
    #[track_caller]
    pub(crate) fn assert_only_memory_was_short(&self) {
        let reports = self.errors(ErrorKind::Transient);
        let is_expected = |text: &String| {
            text.starts_with("Redis is out of memory") || text.contains("refused SUBSCRIBE: OOM")
        };
        assert!(reports.iter().all(is_expected), "{reports:?}");
    }

    /// Waits for `count` more errors of this kind.
    #[track_caller]
    pub(crate) fn wait_for_more_errors(&self, kind: ErrorKind, count: usize) {
        let before = self.errors(kind).len();
        wait_until(|| self.errors(kind).len() >= before + count);
    }

    /// Waits until a fetcher is blocked. Returns the id of its connection.
    #[track_caller]
    pub(crate) fn wait_for_blocked_fetcher(&self) -> String {
        eventually(CAP, || {
            let clients = self.server.command(&["CLIENT", "LIST"]).text().to_owned();
            let fetcher =
                clients.lines().find(|line| line.contains("cmd=xreadgroup") && line.contains("flags=b"));
            fetcher
                .and_then(|line| line.strip_prefix("id=")?.split(' ').next().map(str::to_owned))
                .ok_or(clients.clone())
        })
    }

    /// Waits until a group that keeps its entries has acknowledged `count` of them, and the stream has no others.
    #[track_caller]
    pub(crate) fn wait_until_acknowledged(&self, group: &str, count: usize) {
        eventually(CAP, || {
            let entries = self.server.command(&["XRANGE", STREAM, "-", "+"]);
            let groups = self.server.command(&["XINFO", "GROUPS", STREAM]);
            // Its name, consumers, pending entries and last delivered id, each after a label.
            let info = groups.list().iter().map(Reply::list).find(|info| info[1].text() == group);
            let has_all =
                |info: &[Reply]| info[5].int() == 0 && info[7] == entries.list()[count - 1].list()[0];
            (entries.list().len() == count && info.is_some_and(has_all)).then_some(()).ok_or(groups.clone())
        });
    }

    /// Adds an entry with this one field, as another program would.
    pub(crate) fn add_entry(&self, field: &str, value: &str) -> String {
        self.server.command(&["XADD", STREAM, "*", field, value]).text().to_owned()
    }

    /// Adds this many messages of the task `note` at once, with the numbers from 1 on.
    pub(crate) fn fill(&self, count: u32) {
        let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', \
                      '{\"task_name\":\"note\",\"payload\":' .. i .. '}') end";
        self.server.command(&["EVAL", script, "1", STREAM, &count.to_string()]);
    }

    pub(crate) fn remaining(&self) -> Remaining {
        let entries = self.server.command(&["XLEN", STREAM]).int();
        match self.server.command(&["XPENDING", STREAM, &self.group]) {
            Reply::List(summary) => Remaining { entries, pending: summary[0].int() },
            _ => Remaining { entries, pending: 0 },
        }
    }

    /// How many failed tasks wait for their next attempt.
    pub(crate) fn retry_count(&self) -> i64 {
        self.server.command(&["ZCARD", &self.retries_key()]).int()
    }

    /// The key of the failed tasks.
    pub(crate) fn retries_key(&self) -> String {
        format!("{STREAM}:retries:{}", self.group)
    }

    /// Waits until nothing is left in the stream, and no failed task waits for its next attempt.
    #[track_caller]
    pub(crate) fn wait_until_empty(&self) {
        // In one step, since a failed task goes from the stream to the others and back.
        let count = "return redis.call('XLEN', KEYS[1]) + redis.call('ZCARD', KEYS[2])";
        let stored = || self.server.command(&["EVAL", count, "2", STREAM, &self.retries_key()]).int();
        // A long backlog may take longer than the limit, as long as it shrinks.
        let mut before = i64::MAX;
        while before > 0 {
            before = eventually(CAP, || match stored() {
                0 if self.remaining() == Remaining::NONE => Ok(0),
                count if (1..before - 100).contains(&count) => Ok(count),
                count => Err((count, self.remaining(), self.errors(ErrorKind::Failed).pop())),
            });
        }
    }

    /// The fields of the dead letters, the oldest first.
    pub(crate) fn dead_letters(&self) -> Vec<Vec<(String, String)>> {
        let entries = self.server.command(&["XRANGE", DEAD, "-", "+"]);
        let of_entry = |entry: &Reply| {
            let fields = entry.list()[1].list();
            fields.chunks(2).map(|pair| (pair[0].text().to_owned(), pair[1].text().to_owned())).collect()
        };
        entries.list().iter().map(of_entry).collect()
    }
}

/// Delivers every new entry to a dead consumer, and makes it idle for long enough to be reclaimed.
pub(crate) fn abandon_all_entries(fixture: &QueueFixture) {
    let read =
        ["XREADGROUP", "GROUP", &fixture.group, "gone_host_1", "COUNT", "9999", "STREAMS", STREAM, ">"];
    let read = fixture.server.command(&read);
    let entries = read.list()[0].list()[1].list();
    let ids: Vec<_> = entries.iter().map(|entry| entry.list()[0].text()).collect();
    let mut claim = vec!["XCLAIM", STREAM, &fixture.group, "gone_host_1", "0"];
    claim.extend(ids);
    claim.extend(["IDLE", "60000", "JUSTID"]);
    fixture.server.command(&claim);
}

/// Runs a test of the group `g` on a server and on a cluster.
fn on_server_and_cluster(test: impl Fn(&Server, &str) -> TaskResult) {
    let (server, [node]) = (Server::start(), hosted::nodes());
    test(&server, &server.url()).expect("it passes on a server");
    test(&node, &format!("redis+cluster://127.0.0.1:{}?ephemeral=true", node.port()))
        .expect("it passes on a cluster");
}

/// The same kind of URL, for a proxy at this port.
fn url_at(url: &str, port: u16) -> String {
    format!("{}:{port}?ephemeral=true", url.rsplit_once(':').expect("a port").0)
}

fn client_at(url: &str) -> Client {
    Client::builder(url, "g").call_limit(CAP).connect().expect("valid options")
}

fn runner_at(url: &str) -> Builder {
    TaskRunner::builder(url, "g").call_limit(CAP)
}

/// The payloads of the tasks in a state, in the queue of the group `g`.
fn payloads(client: &Client, state: TaskState) -> Vec<String> {
    let page = client.inspector().list("queue", &TaskQuery::new(state)).expect("the server answers");
    page.tasks.into_iter().filter_map(|task| task.payload).collect()
}

/// The value of a field.
#[track_caller]
pub(crate) fn field<'a>(fields: &'a [(String, String)], name: &str) -> &'a str {
    let found = fields.iter().find(|(field, _)| field == name);
    found.map(|(_, value)| value.as_str()).unwrap_or_else(|| panic!("no {name} in {fields:?}"))
}

/// Middleware that lets a run go on until a stop, and then calls `then`. The handler has not noticed the stop, so it succeeds.
pub(crate) fn lasts_until_stop(
    then: impl Fn(&Context) + Send + Sync + 'static,
) -> impl Fn(&Context, Next<'_>) -> TaskResult + Send + Sync + 'static {
    move |context, next| {
        next.run()?;
        context.cancelled().recv_timeout(2 * CAP).ok();
        then(context);
        Ok(())
    }
}

/// The code of a task.
pub(crate) type Work<P> = Box<dyn Fn(&Context, P) -> Result<(), Infallible> + Send + Sync>;

/// A task that sends what it is given, and its attempt.
pub(crate) fn noting<P: Send + 'static>() -> (Work<P>, Receiver<(P, u32)>) {
    let (sender, receiver) = unbounded();
    let work = move |context: &Context, payload: P| {
        // A test that is over does not wait.
        sender.send((payload, context.attempt())).ok();
        Ok(())
    };
    (Box::new(work), receiver)
}
