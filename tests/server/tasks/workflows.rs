//! Follow-ups, batches, results and checkpoints. Every test runs with only the permissions that the guide lists.

mod batches;
mod cancelled;
mod checkpoints;
mod delays;
mod follow_ups;
mod outboxes;
mod results;

use std::time::Duration;

use crossbeam_channel::Receiver;
use harness::{CAP, Gate, Proxy, Reply, Server, eventually};
use taskrunner::runner::{
    BatchInfo, Builder, Client, Context, Retry, Task, TaskQuery, TaskResult, TaskRunner, TaskState,
};

const HOUR: Duration = Duration::from_secs(3600);
const RECORDS: &str = "shop:queue:records:shop";
const EXPIRIES: &str = "shop:queue:expiries:shop";

/// The group `shop` on its own server.
struct Shop {
    server: Server,
    client: Client,
}

impl Shop {
    fn new() -> Self {
        Self::on(Server::start())
    }

    /// A cluster of one node, which refuses scripts with keys in several slots like any other.
    fn on_cluster() -> Self {
        let [server] = super::hosted::nodes();
        Self::on(server)
    }

    fn on(server: Server) -> Self {
        let guide = include_str!("../../../src/guide/redis.md");
        let rules = guide[guide.find("ACL SETUSER tasks").expect("it is documented")..].split("```").next();
        let more = ["~shop:*", "~{shop:*", "+asking", "+zcard", "+zcount", "+xrevrange", "+zscan"];
        let reply =
            server.command(&Vec::from_iter(rules.expect("a code block").split_whitespace().chain(more)));
        assert_eq!(reply.text(), "OK");
        let client = Client::builder(url(&server, server.port()), "shop")
            .call_limit(CAP)
            .connect()
            .expect("valid options");
        Self { server, client }
    }

    /// An instance that serves only the default queue.
    fn instance(&self) -> Builder {
        TaskRunner::builder(url(&self.server, self.server.port()), "shop").call_limit(CAP)
    }

    fn url_by(&self, proxy: &Proxy) -> String {
        url(&self.server, proxy.port())
    }

    fn count(&self, command: &str, key: &str) -> i64 {
        self.server.command(&[command, key]).int()
    }

    #[track_caller]
    fn wait_for_count(&self, command: &str, key: &str, expected: i64) {
        eventually(CAP, || match self.count(command, key) {
            count if count == expected => Ok(()),
            count => Err((command, key, count)),
        });
    }

    /// Waits until a queue's tasks in this state have exactly these payloads.
    #[track_caller]
    fn wait_for_payloads(&self, queue: &str, state: TaskState, expected: &[&str]) {
        eventually(CAP, || {
            let page = self.client.inspector().list(queue, &TaskQuery::new(state)).expect("a page");
            let payloads = Vec::from_iter(page.tasks.into_iter().filter_map(|task| task.payload));
            (payloads == expected).then_some(()).ok_or(payloads)
        });
    }

    /// Gives a running task to another consumer, as if its instance had been cut off.
    fn take_over(&self, id: &str) {
        let claimed = self.server.command(&["XCLAIM", "shop:queue", "shop", "other", "0", id]);
        assert!(matches!(claimed, Reply::List(entries) if entries.len() == 1));
    }

    #[track_caller]
    fn finished(&self, batch: &str) -> BatchInfo {
        let finished = self.client.wait_for_batch(batch, CAP).expect("the server answers");
        finished.unwrap_or_else(|| panic!("unfinished: {:?}", self.client.batch_info(batch)))
    }
}

fn url(server: &Server, port: u16) -> String {
    let is_cluster = server.command(&["INFO", "cluster"]).text().contains("cluster_enabled:1");
    format!("redis{}://tasks:password@127.0.0.1:{port}", if is_cluster { "+cluster" } else { "" })
}

#[track_caller]
fn expect_report(reports: &Receiver<String>, part: &str) {
    eventually(CAP, || reports.try_iter().find(|report| report.contains(part)).ok_or(part));
}

fn step() -> Task<String> {
    Task::new("step").backoff(|_| HOUR)
}

/// Does what its payload says. `QUEUE>REST` adds a follow-up in that queue.
fn act(context: &Context, script: String) -> TaskResult {
    match (script.split_once('>'), &*script) {
        (Some((queue, rest)), _) => Ok(context.then(step().queue(queue), rest)?),
        (_, "die") => Err(Retry::never("hopeless").into()),
        (_, "fail") => Err("no luck".into()),
        (_, "hang") => Ok(context.sleep(HOUR)?),
        _ => Ok(()),
    }
}
