//! A purge never deletes the tasks that a dead or cut-off instance has started. Retiring the group does.

use std::time::Duration;

use harness::command_line::taskrunner;
use harness::dashboard::Dashboard;
use harness::electors::key_of;
use harness::fleet::{child_arguments, child_command};
use harness::{CAP, Gate, Process, Proxy, Server, cluster, run, wait_until};
use taskrunner::election::RedisStore;
use taskrunner::runner::{Builder, Client, Context, Monitor, Task, TaskResult, TaskRunner, TaskState};

const HOUR: Duration = Duration::from_secs(3600);
const STREAM: &str = "shop:queue";
const DELETED: &str = "4 tasks that dead instances held";

fn plain() -> Task<u32> {
    Task::new("plain")
}

fn unique() -> Task<u32> {
    Task::new("unique").unique(HOUR)
}

fn limited() -> Task<u32> {
    Task::new("limited").concurrency(1)
}

/// The group `shop`.
struct Shop {
    server: Server,
    url: String,
    client: Client,
}

/// How an operator purges and forgets.
#[derive(Clone, Copy)]
enum Tool {
    Library,
    CommandLine,
}

impl Shop {
    fn new() -> Self {
        let server = Server::start();
        Self::on(server.url(), server)
    }

    /// One node is enough for a cluster to refuse a script whose keys are in different slots.
    fn on_a_cluster() -> Self {
        let node = Server::with(&["--cluster-enabled", "yes"]);
        cluster::join(&[(&node, node.port())]);
        Self::on(node.cluster_url(), node)
    }

    fn on(url: String, server: Server) -> Self {
        let client = Client::builder(&*url, "shop").call_limit(CAP).connect().expect("a client");
        Self { server, url, client }
    }

    /// Kills the only instance in four tasks with checkpoints: a plain, a unique and a limited one, and a batch's member.
    fn crash(self) -> Self {
        let mut ids = Vec::from(
            [plain(), unique(), limited()].map(|task| task.dispatch(&self.client, &1).expect("an id")),
        );
        let mut batch = self.client.batch(plain().queue("reports"), &1).expect("a batch");
        ids.push(batch.add(plain(), &1).expect("an id"));
        batch.seal().expect("it is sealed");

        let test = "settled::purge::the_next_instance_resumes_what_a_dead_one_held_after_every_kind_of_purge";
        let mut doomed = Process::capture(&mut child_command(test, &self.url));
        let task = |id: &String| self.client.inspector().task("queue", id).expect("a reply");
        wait_until(|| ids.iter().all(|id| task(id).is_some_and(|task| task.checkpoint.is_some())));
        doomed.kill();
        self.age();
        self
    }

    /// Makes it look as if no instance had been heard of for a minute.
    fn age(&self) {
        self.hide_instances();
        self.set_idle("60000");
    }

    fn hide_instances(&self) {
        for key in [&*key_of("shop"), "taskrunner:shop:instances"] {
            self.server.command(&["DEL", key]);
        }
    }

    fn set_idle(&self, ms: &str) {
        for row in self.server.command(&["XPENDING", STREAM, "shop", "-", "+", "1000"]).list() {
            let (id, consumer) = (row.list()[0].text(), row.list()[1].text());
            self.server.command(&["XCLAIM", STREAM, "shop", consumer, "0", id, "IDLE", ms, "JUSTID"]);
        }
    }

    /// Leaves this many tasks with a dead instance, without running one.
    fn abandon(&self, count: u32) {
        assert!(plain().dispatch_many(&self.client, 0..count).iter().all(Result::is_ok));
        self.server.command(&["XGROUP", "CREATE", STREAM, "shop", "0"]);
        self.server.command(&["XREADGROUP", "GROUP", "shop", "shop_dead_1", "STREAMS", STREAM, ">"]);
        self.age();
    }

    /// Returns the standard output, or else the error.
    fn command(&self, line: &str) -> Result<String, String> {
        let output = run(taskrunner(&Vec::from_iter(line.split(' '))).env("REDIS_URL", &self.url));
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Returns how many tasks it has deleted.
    fn purge(&self, tool: Tool) -> u64 {
        match tool {
            Tool::Library => {
                self.client.inspector().purge("queue", TaskState::QUEUED, drop).expect("a count")
            }
            Tool::CommandLine => {
                let json = self.command("queue purge --group shop --queue queue --yes --format json");
                let json: serde_json::Value = serde_json::from_str(&json.expect("a purge")).expect("JSON");
                json["deleted"].as_u64().expect("a count")
            }
        }
    }

    fn forget(&self, tool: Tool) -> Result<String, String> {
        match tool {
            Tool::Library => {
                let monitor = Monitor::new(RedisStore::open(&self.url).expect("a URL"));
                monitor.forget("shop").map(|parts| parts.join(", ")).map_err(|error| error.to_string())
            }
            Tool::CommandLine => self.command("forget --group shop"),
        }
    }

    #[track_caller]
    fn refuses_to_forget(&self, tool: Tool, words: &str) {
        let held = self.held();
        let refusal = self.forget(tool).expect_err("it is refused");
        assert!(refusal.contains(words), "{refusal}");
        assert_eq!(self.held(), held);
    }

    #[track_caller]
    fn forgets(&self, tool: Tool, words: &str) {
        let deleted = self.forget(tool).expect("it is forgotten");
        assert!(deleted.contains(words), "{deleted}");
        assert_eq!(self.server.command(&["XPENDING", STREAM, "shop"]).list()[0].int(), 0);
    }

    fn held(&self) -> u64 {
        self.client.stats().expect("stats").running
    }

    fn texts(&self, command: &[&str]) -> Vec<String> {
        self.server.command(command).list().iter().map(|text| text.text().to_owned()).collect()
    }

    /// Checks that only empty streams, tokens and records that expire are left.
    #[track_caller]
    fn is_gone(&self) {
        let mut left = Vec::new();
        for key in self.texts(&["KEYS", "*"]) {
            let has = |parts: &[&str]| parts.iter().any(|part| key.contains(part));
            if [STREAM, "shop:reports"].contains(&&*key) {
                assert_eq!(self.server.command(&["XLEN", &key]).int(), 0, "{key}");
            } else if has(&[":records:"]) {
                let expires =
                    |name: &String| ["batch:", "sent", "received:"].iter().any(|it| name.starts_with(it));
                left.extend(self.texts(&["HKEYS", &key]).into_iter().filter(|name| !expires(name)));
            } else if has(&[":expiries:", ":reclaim:", ":replication:", ":reported:"]) {
                assert_ne!(self.server.command(&["PTTL", &key]).int(), -1, "{key}");
            } else if !has(&[":term", ":token"]) {
                left.push(key);
            }
        }
        assert_eq!(left, [""; 0]);
        assert_eq!(Monitor::new(RedisStore::open(&self.url).expect("a URL")).groups().expect("a list"), []);
    }
}

fn instance(url: &str, run: impl Fn(&Context, u32) -> TaskResult + Clone + Send + Sync + 'static) -> Builder {
    let builder = TaskRunner::builder(url, "shop").workers(4);
    [plain(), unique(), limited()].iter().fold(builder, |builder, task| builder.task(task, run.clone()))
}

#[test]
#[ignore = "slow"]
fn the_next_instance_resumes_what_a_dead_one_held_after_every_kind_of_purge() -> TaskResult {
    if let Some(url) = child_arguments::<String>() {
        let hang =
            |context: &Context, _| Ok(context.save_checkpoint("half").and_then(|()| context.sleep(HOUR))?);
        let _runner = instance(&url, hang).start()?;
        std::thread::sleep(CAP);
        return Err("it was not killed".into());
    }

    let shop = Shop::new().crash();
    shop.refuses_to_forget(Tool::CommandLine, "4 unfinished tasks");
    let preview = shop.command("queue purge --group shop --queue queue --dry-run")?;
    assert!(preview.starts_with("would delete 0 tasks"), "{preview}");
    for tool in [Tool::Library, Tool::CommandLine] {
        plain().dispatch(&shop.client, &2)?;
        assert_eq!(shop.purge(tool), 1);
    }
    let dashboard = Dashboard::start(&shop.url, None, &["--allow-changes"]);
    let page =
        dashboard.confirm(&dashboard.shows("/purge?group=shop&queue=queue&state=waiting", &["(0 now)"]));
    assert!(page.contains("Deleted 0 tasks. Instances still hold 4."), "{page}");

    let (sender, resumed) = crossbeam_channel::unbounded();
    let resume = move |context: &Context, _| Ok(sender.send(context.checkpoint::<String>()?)?);
    let _runner = instance(&shop.url, resume).start()?;
    for _ in 0..4 {
        assert_eq!(resumed.recv_timeout(CAP)?.as_deref(), Some("half"));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn an_instance_that_was_cut_off_during_a_purge_finishes_its_task() -> TaskResult {
    let (shop, gate) = (Shop::new(), Gate::new());
    let (proxy, task_gate) = (Proxy::to(&shop.server), gate.clone());
    let finish = move |context: &Context, _| {
        task_gate.pass()?;
        // This fails if the instance no longer holds the task.
        Ok(context.save_checkpoint("done")?)
    };
    let runner = instance(&proxy.url(), finish).call_limit(CAP).start()?;
    plain().dispatch(&shop.client, &1)?;
    gate.hold(|| {
        proxy.hold();
        shop.hide_instances();
        shop.set_idle("20000");
        assert_eq!(shop.purge(Tool::CommandLine), 0);
        proxy.pass();
    });
    wait_until(|| runner.activity().done == 1);
    Ok(())
}

#[test]
fn purge_and_then_forget_retires_a_dead_group() {
    for new in [Shop::new, Shop::on_a_cluster] {
        for tool in [Tool::Library, Tool::CommandLine] {
            let shop = new().crash();
            limited().dispatch(&shop.client, &2).expect("an id");
            assert_eq!(shop.purge(tool), 1);
            shop.forgets(tool, DELETED);
            shop.is_gone();
        }
    }
}

#[test]
fn after_forget_an_unfinished_batch_and_a_cancellation_expire() {
    let shop = Shop::new();
    let _open = shop.client.batch(plain(), &1).expect("a batch");
    shop.server.command(&["ZADD", "shop:queue:cancelled:shop", "1e15", "1-1"]);
    let have_expiries = || {
        ["records", "expiries", "cancelled"]
            .map(|name| shop.server.command(&["PTTL", &format!("shop:queue:{name}:shop")]).int() > 0)
    };
    assert_eq!(have_expiries(), [false; 3]);
    shop.forget(Tool::Library).expect("it is forgotten");
    assert_eq!(have_expiries(), [true; 3]);
}

#[test]
#[ignore = "slow"]
fn a_refused_forget_a_purge_and_another_forget_retire_a_dead_group() {
    for new in [Shop::new, Shop::on_a_cluster] {
        for tool in [Tool::Library, Tool::CommandLine] {
            let shop = new().crash();
            // The batch counts once it has been idle for a second.
            wait_until(|| shop.forget(Tool::Library).expect_err("it has tasks").contains("reports"));
            shop.refuses_to_forget(tool, "4 unfinished tasks");
            assert_eq!(shop.purge(tool), 0);
            shop.forgets(tool, DELETED);
            shop.is_gone();
        }
    }
}

#[test]
#[ignore = "slow"]
fn forget_names_the_commands_that_retire_a_dead_group() {
    let shop = Shop::new();
    shop.abandon(300);
    shop.server.command(&["XADD", "shop:queue:dead", "*", "payload", "{}"]);
    shop.server.command(&["SADD", "{taskrunner:shop:metrics}:taken", "7"]);
    for name in ["last", "7"] {
        shop.server.command(&["HSET", &format!("{{taskrunner:shop:metrics}}:{name}"), "count", "1"]);
    }

    let refusal = shop.forget(Tool::CommandLine).expect_err("it has tasks");
    for command in refusal.split("`taskrunner ").skip(1).filter_map(|rest| rest.split('`').next()) {
        shop.command(&format!("{command} --yes")).expect(command);
    }
    shop.forgets(Tool::CommandLine, "300 tasks that dead instances held");
    assert_eq!(shop.texts(&["KEYS", "*metrics*"]), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_forget_that_is_refused_after_a_purge_deletes_no_task() {
    let shop = Shop::new();
    shop.abandon(2);
    shop.purge(Tool::Library);

    let id = plain().dispatch(&shop.client, &1).expect("an id");
    shop.refuses_to_forget(Tool::Library, "1 unfinished task");
    shop.client.cancel(&id).expect("a reply");

    shop.server.command(&["XADD", "shop:queue:dead", "*", "payload", "{}"]);
    shop.refuses_to_forget(Tool::Library, "1 dead letter");
    shop.server.command(&["DEL", "shop:queue:dead"]);

    shop.server.command(&["SET", &key_of("shop"), "go", "PX", "3600000"]);
    shop.refuses_to_forget(Tool::Library, "a leader");
    shop.hide_instances();
    shop.forgets(Tool::Library, "2 tasks");
}

#[test]
#[ignore = "slow"]
fn forget_spares_tasks_that_have_had_a_heartbeat_since_the_purge() {
    let shop = Shop::new();
    shop.abandon(2);
    shop.purge(Tool::Library);
    // A Go follower is in no list, and only its heartbeats show that it lives.
    std::thread::sleep(Duration::from_millis(50));
    shop.set_idle("0");
    shop.refuses_to_forget(Tool::Library, "2 unfinished tasks");

    // Its later death is a new crash, which nobody has purged.
    std::thread::sleep(Duration::from_secs(5));
    shop.refuses_to_forget(Tool::Library, "2 unfinished tasks");
    shop.purge(Tool::Library);
    shop.forgets(Tool::Library, "2 tasks");
}

#[test]
#[ignore = "slow"]
fn forget_leaves_the_entries_of_a_shared_stream_to_its_other_groups() {
    let shop = Shop::new();
    shop.server.command(&["XGROUP", "CREATE", STREAM, "audit", "0", "MKSTREAM"]);
    let shop = shop.crash();
    shop.server.command(&["XREADGROUP", "GROUP", "audit", "audit_1", "COUNT", "1", "STREAMS", STREAM, ">"]);
    shop.purge(Tool::Library);
    shop.forgets(Tool::Library, DELETED);
    assert_eq!(shop.server.command(&["XLEN", STREAM]).int(), 4);
    assert_eq!(shop.server.command(&["XPENDING", STREAM, "audit"]).list()[0].int(), 1);
}
