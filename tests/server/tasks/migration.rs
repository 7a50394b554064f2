//! The migration from `default:queue`: everything arrives once, and nothing is taken from anybody else.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::cluster::join;
use harness::command_line::{queue, queue_fails};
use harness::warnings::warnings;
use harness::{CAP, Reply, Server, eventually, in_own_process, run, wait_until};
use serde_json::{Value, json};
use taskrunner::runner::{Builder, Client, Context, DeadLetterFilter, ErrorKind, Queue, Task, TaskRunner};

use super::RECLAIM;
use crate::connections::logins::set_user;

const OLD: &str = "default:queue";
const OLD_DEAD: &str = "default:queue:dead";
const NEW: &str = "shop:queue";
const NEW_DEAD: &str = "shop:queue:dead";
const HOUR: Duration = Duration::from_secs(3600);

/// The minimal ACL of a runner, without the keys of the old stream.
const ACL: &str = "resetchannels -@all ~taskrunner:* ~{taskrunner:* ~shop:queue* ~{shop:queue* &taskrunner:* +asking \
    +eval +get +set +del +pttl +pexpire +hset +hdel +hmget +time +publish +subscribe \
    +xadd +xreadgroup +xack +xdel +xclaim +xpending +xlen +xrange +xgroup +xinfo \
    +zadd +zrem +zscore +zrange +hget +hgetall +hincrby +exists +type +rename +sadd +srem +smembers";
const OLD_KEYS: &str = "~default:queue* ~{default:queue*";

/// A server with data of the group `shop`. As a cluster of one node, it refuses scripts that span slots.
struct Shop {
    server: Server,
    url: String,
}

/// The payload, id and attempt of a run.
type Run = (u32, String, u32);

fn message(number: u32) -> String {
    format!(r#"{{"task_name":"note","payload":{number}}}"#)
}

fn default_queue() -> Queue {
    Queue::default().reclaim_delay(RECLAIM)
}

fn client(url: &str, queue: Queue) -> Client {
    Client::builder(url, "shop").queue(queue).call_limit(CAP).connect().expect("valid options")
}

fn runner(url: &str) -> (Builder, Receiver<Run>) {
    let (ran, runs) = unbounded();
    let note =
        move |context: &Context, number: u32| ran.send((number, context.id().to_owned(), context.attempt()));
    (TaskRunner::builder(url, "shop").queue(default_queue()).call_limit(CAP).task("note", note), runs)
}

/// Returns once a leader has been through all its chores: it moves the second delayed task in a later round.
fn wait_for_chores(runner: &TaskRunner, runs: &Receiver<Run>) {
    for _ in 0..2 {
        runner.client().dispatch_after("note", &0, Duration::ZERO).expect("dispatched");
        assert_eq!(runs.recv_timeout(CAP).expect("it runs").0, 0);
    }
}

impl Shop {
    fn new(is_cluster: bool, groups: &[&str]) -> Self {
        let server = Server::with(&["--cluster-enabled", if is_cluster { "yes" } else { "no" }]);
        let mut url = server.url();
        if is_cluster {
            join(&[(&server, server.port())]);
            url = server.cluster_url();
        }
        let shop = Self { server, url };
        groups.iter().for_each(|group| _ = shop.run(&format!("XGROUP CREATE {OLD} {group} 0-0 MKSTREAM")));
        shop
    }

    #[track_caller]
    fn run(&self, line: &str) -> Reply {
        let reply = self.server.command(&line.split(' ').collect::<Vec<_>>());
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        reply
    }

    /// Adds tasks with the payloads `first..=last`, each with the id `PAYLOAD-0`.
    fn add(&self, first: u32, last: u32) {
        let script = r#"for i = ARGV[1], ARGV[2] do
            redis.call('XADD', KEYS[1], i .. '-0', 'payload', '{"task_name":"note","payload":' .. i .. '}') end"#;
        self.server.command(&["EVAL", script, "1", OLD, &first.to_string(), &last.to_string()]);
    }

    fn fetch(&self, group: &str, count: u32) {
        self.run(&format!("XREADGROUP GROUP {group} {group}_old_1 COUNT {count} STREAMS {OLD} >"));
    }

    /// Adds a dead letter from 1970. Without a group it is in format 1.
    fn bury(&self, number: u32, group: Option<&str>) {
        let (message, group) =
            (message(number), group.map(|name| format!("group {name} ")).unwrap_or_default());
        self.run(&format!(
            "XADD {OLD_DEAD} {number}-1 payload {message} id {number}-0 attempts 4 {group}error bad"
        ));
    }

    /// Creates a user with the minimal ACL and these changes, and returns its URL.
    fn user(&self, changes: &str) -> String {
        set_user(&self.server, "app", &format!("{ACL} {changes}").split_whitespace().collect::<Vec<_>>());
        self.url.replace("://", "://app:app@")
    }

    fn client(&self) -> Client {
        client(&self.url, default_queue())
    }

    fn legacy_tasks_and_dead_letters(&self) -> Option<(u64, u64)> {
        self.client().legacy_queue().expect("an answer").map(|left| (left.tasks, left.dead_letters))
    }

    fn payloads(&self, stream: &str) -> Vec<u64> {
        let payload = |entry: &Reply| {
            let message: Value = serde_json::from_str(entry.list()[1].list()[1].text()).expect("JSON");
            message["payload"].as_u64().expect("a number")
        };
        self.run(&format!("XRANGE {stream} - +")).list().iter().map(payload).collect()
    }

    #[track_caller]
    fn prints(&self, line: &str) -> String {
        let output = run(&mut queue(&self.url, &line.split(' ').collect::<Vec<_>>()));
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.prints(&format!("{line} --group shop --format json"))).expect("one object")
    }
}

#[test]
#[ignore = "slow"]
fn with_the_minimal_acl_the_leader_finishes_what_is_unfinished_and_what_old_producers_add() {
    for is_cluster in [false, true] {
        let shop = Shop::new(is_cluster, &["shop"]);
        // 1 is finished but kept, 2 was trimmed, 3 was cancelled, 4 was delivered three times, 5 and 6 are waiting.
        shop.add(1, 5);
        shop.fetch("shop", 4);
        shop.run("XACK default:queue shop 1-0");
        shop.run("XDEL default:queue 2-0");
        shop.run(&format!("ZADD {}:cancelled:shop 1 3-0", if is_cluster { "{default:queue}" } else { OLD }));
        shop.run("XCLAIM default:queue shop shop_old_1 0 4-0 RETRYCOUNT 3");
        shop.server.command(&["XADD", OLD, "6-0", "payload", &message(6), "retry", "first 2 shop"]);
        let (builder, runs) = runner(&shop.user(OLD_KEYS));
        let runner = builder.start().expect("it starts");
        let mut ran = [(); 3].map(|()| runs.recv_timeout(CAP).expect("it runs"));
        ran.sort();
        assert_eq!(ran, [(4, "4-0".into(), 4), (5, "5-0".into(), 1), (6, "first".into(), 3)]);

        let producer = client(&shop.url, Queue::new("default", "queue"));
        let id = Task::<u32>::new("note").unique(HOUR).dispatch(&producer, &7).expect("dispatched");
        assert_eq!(runs.recv_timeout(CAP), Ok((7, id, 1)));
        wait_for_chores(&runner, &runs);
        runner.stop(CAP).expect("it stops");
        assert_eq!(
            (shop.payloads(OLD), shop.legacy_tasks_and_dead_letters(), runs.len()),
            (vec![1], None, 0)
        );
        assert_eq!(shop.run("EXISTS taskrunner:unique:note").int(), 0);
        assert_eq!(shop.run("EXISTS {default:queue}:token").int(), 0, "other groups are not fenced out");
    }
}

#[test]
#[ignore = "slow"]
fn a_cancelled_unique_task_leaves_nothing_of_its_lock_when_it_is_migrated() {
    for is_cluster in [false, true] {
        let shop = Shop::new(is_cluster, &["shop"]);
        let unique = r#"{"unique":true,"unique_for":60,"unique_key":"note:1","unique_lock_value":"v","task_name":"note","payload":1}"#;
        shop.server.command(&["XADD", OLD, "1-0", "payload", unique]);
        shop.add(2, 2);
        shop.run("SET taskrunner:unique:note:1 v");
        shop.run(&format!("ZADD {}:cancelled:shop 1 1-0", if is_cluster { "{default:queue}" } else { OLD }));
        let (builder, runs) = runner(&shop.url);
        let runner = builder.start().expect("it starts");
        assert_eq!(runs.recv_timeout(CAP).expect("it runs").0, 2);
        wait_for_chores(&runner, &runs);
        runner.stop(CAP).expect("it stops");
        assert_eq!(shop.run("KEYS *unique*").list(), []);
    }
}

#[test]
#[ignore = "slow"]
fn migrated_dead_letters_keep_their_age_and_are_requeued_with_their_own_fields() {
    let shop = Shop::new(false, &["shop"]);
    shop.run(&format!("XADD {NEW_DEAD} * payload {} id 9-0 attempts 1 group shop error new", message(9)));
    shop.bury(1, None);
    shop.bury(2, Some("shop"));
    shop.run("XADD default:queue:dead 3-1 delayed { error unreadable");
    let (builder, runs) = runner(&shop.url);
    let runner = builder.start().expect("it starts");
    wait_for_chores(&runner, &runs);
    runner.stop(CAP).expect("it stops");
    let (client, old) = (shop.client(), DeadLetterFilter::all().older_than(HOUR));
    let letters = client.dead_letters(&old, 9).expect("an answer");
    let found: Vec<_> = letters.iter().map(|it| (it.failed_at, it.attempts, it.error.as_deref())).collect();
    let at = |ms| Some(UNIX_EPOCH + Duration::from_millis(ms));
    assert_eq!(
        found,
        [(at(3), None, Some("unreadable")), (at(2), Some(4), Some("bad")), (at(1), Some(4), Some("bad"))]
    );
    assert_eq!(client.delete_dead_letters(&DeadLetterFilter::all().newer_than(HOUR)).expect("an answer"), 1);
    assert_eq!(client.requeue(&old).expect("an answer").tasks, 3);
    for number in [1, 2] {
        let entries = shop.run("XRANGE shop:queue - +");
        let fields: Vec<_> =
            entries.list()[number as usize - 1].list()[1].list().iter().map(Reply::text).collect();
        assert_eq!(fields, ["payload", &message(number), "retry", &format!("{number}-0 0 shop")]);
    }
    assert_eq!(shop.run("XLEN default:queue:dead").int(), 0);
}

#[test]
#[ignore = "slow"]
fn a_runner_on_the_old_stream_keeps_its_retries_until_it_stops_and_they_keep_their_time() {
    for is_cluster in [false, true] {
        let shop = Shop::new(is_cluster, &[]);
        shop.add(1, 5);
        let old = TaskRunner::builder(&shop.url, "shop")
            .call_limit(CAP)
            .queue(Queue::new("default", "queue"))
            .host("old");
        let old = old.task(Task::new("note").backoff(|_| HOUR), |_: &Context, _: u32| Err("no luck"));
        let old = old.start().expect("it starts");
        eventually(CAP, || {
            old.stats().ok().filter(|it| (it.failing, it.instances) == (5, 1)).ok_or("not yet")
        });
        let failing = old.client().failing(9).expect("an answer");
        let limited = client(&shop.user(OLD_KEYS), default_queue());
        let error = limited.migrate().expect_err("it is in use");
        assert!(error.to_string().contains("\"old\" may still use it"), "{error}");
        assert_eq!(shop.legacy_tasks_and_dead_letters(), Some((5, 0)));
        old.stop(CAP).expect("it stops");
        assert_eq!(eventually(CAP, || limited.migrate()).tasks, 5);
        assert_eq!(
            (shop.client().failing(9).expect("an answer"), shop.legacy_tasks_and_dead_letters()),
            (failing, None)
        );
    }
}

#[test]
#[ignore = "slow"]
fn nothing_is_taken_while_there_is_any_sign_of_an_old_instance() {
    let shop = Shop::new(false, &["shop"]);
    shop.add(1, 2);
    shop.bury(3, None);
    let is_used_by = |queue, user: &str| {
        let error = client(&shop.url, queue).migrate().expect_err("it is in use");
        assert!(error.kind() == ErrorKind::Transient && error.to_string().contains(user), "{error}");
        assert_eq!(shop.run("EXISTS shop:queue shop:queue:dead").int(), 0);
    };
    // A record in format 1, of an instance that has not fetched anything.
    let record = format!("{}000 10 idle", shop.run("TIME").list()[0].text());
    shop.server.command(&["HSET", "taskrunner:shop:instances", "id", &record]);
    is_used_by(default_queue(), "\"idle\"");
    shop.run("DEL taskrunner:shop:instances");
    // A consumer without any record.
    shop.fetch("shop", 1);
    is_used_by(Queue::default(), "\"shop_old_1\"");
    // A busy Go instance.
    shop.run("SET taskrunner:replication:old id");
    wait_until(|| {
        shop.run("XINFO CONSUMERS default:queue shop").list()[0].list()[5].int() > RECLAIM.as_millis() as i64
    });
    is_used_by(default_queue(), "\"old\"");
    // Its successor has the same host name.
    let (builder, runs) = runner(&shop.url);
    let runner = builder.host("old").workers(1).start().expect("it starts");
    assert_eq!([(); 2].map(|()| runs.recv_timeout(CAP).expect("it runs").0), [1, 2]);
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn a_paused_instance_keeps_its_pending_task_for_the_reclaim_delay() {
    let shop = Shop::new(false, &["shop"]);
    shop.add(1, 2);
    shop.fetch("shop", 1);
    let patient = client(&shop.url, Queue::default().reclaim_delay(HOUR));
    let error = eventually(3 * CAP, || match patient.migrate().expect_err("a task is pending").to_string() {
        error if error.contains("pending tasks may still be running") => Ok(error),
        error => Err(error),
    });
    assert_eq!((shop.payloads(OLD), shop.payloads(NEW)), (vec![1], vec![2]), "{error}");
}

#[test]
fn without_a_consumer_group_the_log_and_stats_give_the_command_that_migrates() {
    in_own_process(|| {
        let (shop, warnings) = (Shop::new(false, &[]), warnings());
        shop.add(1, 2);
        let (builder, runs) = runner(&shop.url);
        let runner = builder.workers(1).start().expect("it starts");
        wait_for_chores(&runner, &runs);
        let command = "taskrunner queue migrate --group shop";
        let logged = warnings.lock().expect("no panic").join("\n");
        for text in [logged, shop.prints("stats --group shop"), shop.prints("dead list --group shop")] {
            assert!(
                text.contains("2 tasks and 0 dead letters") && text.matches(command).count() == 1,
                "{text}"
            );
        }
        assert_eq!(
            shop.json("stats")["legacy"],
            json!({"tasks": 2, "dead": 0, "used_by": null, "command": command})
        );
        assert!(shop.prints("dead requeue --all --group shop").contains("queue migrate"));
        assert_eq!(shop.prints("migrate --group shop"), "migrated 2 tasks and 0 dead letters\n");
        assert_eq!(shop.json("stats").get("legacy"), Some(&Value::Null));
        // From now on the stream is this group's.
        shop.add(3, 3);
        assert_eq!([(); 3].map(|()| runs.recv_timeout(CAP).expect("it runs").0), [1, 2, 3]);
        runner.stop(CAP).expect("it stops");
    });
}

#[test]
#[ignore = "slow"]
fn other_groups_keep_their_tasks_and_dead_letters() {
    for is_cluster in [false, true] {
        let shop = Shop::new(is_cluster, &["shop", "other"]);
        shop.add(1, 3);
        shop.server.command(&["XADD", OLD, "4-0", "payload", &message(4), "retry", "1-0 1 other"]);
        shop.run("XGROUP SETID default:queue shop 1-0");
        shop.fetch("other", 2);
        [(5, None), (6, Some("other")), (7, Some("shop"))]
            .into_iter()
            .for_each(|(id, group)| shop.bury(id, group));
        let other = || shop.run("XINFO GROUPS default:queue").list()[0].clone();
        let before = other();
        let (builder, runs) = runner(&shop.url);
        let runner = builder.start().expect("it starts");
        wait_for_chores(&runner, &runs);
        runner.stop(CAP).expect("it stops");
        assert_eq!(shop.json("migrate"), json!({"tasks": 2, "dead": 2}));
        assert_eq!(
            (shop.json("migrate"), shop.legacy_tasks_and_dead_letters()),
            (json!({"tasks": 0, "dead": 0}), None)
        );
        assert_eq!([NEW, NEW_DEAD, OLD_DEAD].map(|stream| shop.payloads(stream)), [[2, 3], [5, 7], [5, 6]]);
        assert_eq!((shop.payloads(OLD), other()), (vec![1, 2, 3, 4], before));

        assert!(!shop.prints("stats --group stranger").contains(OLD));
        let said = queue_fails(&shop.url, &["migrate", "--group", "stranger"], 1);
        assert!(said.contains("belongs to other groups"), "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn a_named_queue_the_group_default_and_a_foreign_key_have_nothing_to_migrate() {
    let shop = Shop::new(false, &["default"]);
    shop.add(1, 1);
    assert_eq!(shop.prints("migrate --group default"), "migrated 0 tasks and 0 dead letters\n");
    shop.run("XGROUP CREATE default:queue shop 0-0");
    let own_by_name = client(&shop.url, Queue::new("shop", "queue"));
    assert!(own_by_name.legacy_queue().expect("an answer").is_some());
    let named = client(&shop.url, Queue::new("shop", "mails"));
    assert_eq!(
        (named.legacy_queue().expect("an answer"), shop.legacy_tasks_and_dead_letters()),
        (None, Some((1, 0)))
    );
    assert_eq!(named.migrate().expect_err("it is named").kind(), ErrorKind::Permanent);
    shop.run("MSET default:queue theirs default:queue:dead theirs");
    assert_eq!(shop.legacy_tasks_and_dead_letters(), None);
}

#[test]
#[ignore = "slow"]
fn an_acl_that_hides_the_old_stream_is_no_error() {
    let shop = Shop::new(false, &["shop"]);
    shop.add(1, 1);
    // Redis 6.2 cannot be asked whether INFO is allowed, so the election would cause a denial, too.
    let ((builder, runs), (failed, errors)) = (runner(&shop.user("+evalsha +info")), unbounded());
    let runner = builder.on_error(move |error| _ = failed.send(error.clone())).start().expect("it starts");
    wait_for_chores(&runner, &runs);
    assert_eq!(runner.client().legacy_queue().expect("no error"), None);
    runner.stop(CAP).expect("it stops");
    assert_eq!(errors.try_iter().find(|it| it.kind() == ErrorKind::Permanent).map(|it| it.to_string()), None);
    let denials: i64 = shop.run("ACL LOG").list().iter().map(|entry| entry.list()[1].int()).sum();
    assert_eq!(denials, if shop.server.is_redis_6() { 2 } else { 0 });
}

#[test]
#[ignore = "slow"]
fn without_an_old_stream_the_leader_checks_once_and_writes_nothing() {
    let shop = Shop::new(false, &[]);
    let lines = shop.server.monitor(CAP);
    let (builder, runs) = runner(&shop.url);
    let runner = builder.start().expect("it starts");
    wait_for_chores(&runner, &runs);
    // Two regular scripts, which take longer than a migrator that keeps checking would pause.
    shop.server.runs_scripts(2);
    runner.stop(CAP).expect("it stops");
    assert_eq!(shop.run("KEYS *default*").list(), []);
    let lines = lines.take_while(|line| !line.contains("*default*"));
    assert_eq!(lines.filter(|line| line.contains(OLD) && !line.contains(" lua]")).count(), 2);
}

/// A missing permission ends the migration at that command, as a crash would.
#[test]
fn each_task_arrives_once_and_in_order_after_interruptions_and_with_concurrent_migrations() {
    for (is_cluster, denied) in
        [(false, "xdel xgroup xack xadd hset"), (true, "xdel hset xadd set hdel hdel")]
    {
        let shop = Shop::new(is_cluster, &["shop"]);
        shop.add(1, 5000);
        shop.bury(1, None);
        for command in denied.split(' ') {
            client(&shop.user(&format!("{OLD_KEYS} -{command}")), default_queue())
                .migrate()
                .expect_err(command);
        }
        assert_eq!(shop.payloads(NEW).len(), 500, "one batch has arrived");
        thread::scope(|scope| {
            (0..4).for_each(|_| _ = scope.spawn(|| shop.client().migrate().expect("it resumes")));
        });
        assert!(shop.payloads(NEW).into_iter().eq(1..=5000));
        assert_eq!((shop.payloads(NEW_DEAD), shop.legacy_tasks_and_dead_letters()), (vec![1], None));
    }
}

#[test]
#[ignore = "slow"]
fn an_instance_that_starts_in_mid_migration_keeps_all_but_the_batch_in_flight() {
    let shop = Shop::new(true, &["shop"]);
    shop.add(1, 600);
    client(&shop.user(&format!("{OLD_KEYS} -xadd")), default_queue()).migrate().expect_err("it only stages");
    assert_eq!(shop.legacy_tasks_and_dead_letters(), Some((600, 0)));
    shop.fetch("shop", 1);
    let error = client(&shop.url, Queue::default()).migrate().expect_err("it is in use").to_string();
    assert!(error.contains("500 tasks and 0 dead letters were migrated"), "{error}");
    assert!(shop.payloads(NEW).into_iter().eq(1..=500) && shop.payloads(OLD).into_iter().eq(501..=600));
}

#[test]
#[ignore = "slow"]
fn large_binary_and_wide_entries_are_migrated_on_a_full_server() {
    for is_cluster in [false, true] {
        let shop = Shop::new(is_cluster, &["shop"]);
        let add =
            r"for _ = 1, 3 do redis.call('XADD', KEYS[1], '*', 'payload', string.rep('\255\0', 600000)) end";
        shop.server.command(&["EVAL", add, "1", OLD]);
        shop.run(&format!("XADD {OLD} * payload {}{}", message(1), " a b".repeat(5000)));
        shop.run("CONFIG SET maxmemory 1");
        assert_eq!(shop.client().migrate().expect("it needs no free memory").tasks, 4);
        shop.run("CONFIG SET maxmemory 0");
        assert!(shop.server.admin().calls("xdel") >= 8, "each large entry is a batch of its own");
        let check = r"local all = redis.call('XRANGE', KEYS[1], '-', '+')
            return all[3][2][2] == string.rep('\255\0', 600000) and all[4][2][2]";
        assert_eq!(shop.server.command(&["EVAL", check, "1", NEW]).text(), message(1));
    }
}

#[test]
#[ignore = "slow"]
fn a_queue_that_keeps_its_entries_keeps_the_migrated_ones() {
    let shop = Shop::new(false, &["shop"]);
    shop.add(1, 700);
    shop.run("XGROUP SETID default:queue shop 698-0");
    assert_eq!(shop.legacy_tasks_and_dead_letters(), Some((2, 0)));
    shop.json("migrate --keep-acknowledged");
    assert_eq!(
        (shop.payloads(NEW), shop.payloads(OLD).len(), shop.legacy_tasks_and_dead_letters()),
        (vec![699, 700], 700, None)
    );
}
