//! Schedules that a client sets, and that no instance declares.

mod changes;
mod failures;
mod losses;
mod recipe;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::calendar::{distant_cron, distant_interval};
use harness::own_process::in_own_process;
use harness::warnings::warnings;
use harness::{CAP, Replicas, Server, command_proxy, wait_until};
use taskrunner::runner::{
    Builder, Client, Context, ErrorKind, Missed, Schedule, ScheduleInfo, Task, TaskResult, TaskRunner,
};

use super::TICK;
use crate::connections::logins::set_user;
use crate::tasks::endings::lua_54;
use crate::tasks::hosted::nodes;
use crate::tasks::{QueueFixture, STREAM};

const HOUR: Duration = Duration::from_secs(60 * 60);
/// The guide's user for a task runner.
const MINIMAL_ACL: &str = "resetchannels -@all ~taskrunner:* ~{taskrunner:* ~shop:queue* &taskrunner:* \
    +eval +get +set +del +pttl +pexpire +hset +hdel +hmget +time +publish +subscribe \
    +xadd +xreadgroup +xack +xdel +xclaim +xpending +xlen +xrange +xgroup +xinfo \
    +zadd +zrem +zscore +zrange +hget +hgetall +hincrby +exists +type +rename +sadd +srem +smembers";

/// The payload and the due time of each run.
struct Runs(Receiver<(String, Option<SystemTime>)>);

impl Runs {
    /// Starts an instance with one worker, which runs the task `note`.
    fn start(builder: Builder, task: Task<String>) -> (TaskRunner, Self) {
        let (sender, runs) = unbounded();
        let note = move |context: &Context, payload: String| {
            sender.send((payload, context.due())).ok();
            Ok::<(), io::Error>(())
        };
        // A new leader would count occurrences as missed.
        let builder = builder.call_limit(CAP).election(|elector| elector.ttl(4 * CAP));
        (builder.workers(1).task(task, note).start().expect("it starts"), Self(runs))
    }

    /// The runs up to and including the next one with this payload.
    #[track_caller]
    fn until(&self, payload: &str) -> Vec<(String, Option<SystemTime>)> {
        let deadline = std::time::Instant::now() + CAP;
        let mut runs = Vec::<(String, _)>::new();
        while runs.last().is_none_or(|(last, _)| last != payload) {
            runs.push(self.0.recv_deadline(deadline).expect("a run"));
        }
        runs
    }

    /// The runs of all tasks that are in the queue now.
    fn drain(&self, client: &Client) -> Vec<(String, Option<SystemTime>)> {
        note().dispatch(client, "end").expect("it is dispatched");
        let mut runs = self.until("end");
        runs.pop();
        runs
    }
}

fn note() -> Task<String> {
    Task::new("note")
}

fn often(name: &str) -> Schedule {
    Schedule::every(TICK).name(name).missed(Missed::All)
}

fn rarely(name: &str) -> Schedule {
    Schedule::every(distant_interval()).name(name)
}

fn key(fixture: &QueueFixture, name: &str) -> String {
    format!("{STREAM}:{name}:{}", fixture.group)
}

#[track_caller]
fn info(client: &Client, name: &str) -> ScheduleInfo {
    client.schedule(name).expect("an answer").expect("it exists")
}

fn unix_ms(time: SystemTime) -> String {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis().to_string()
}

/// Makes a schedule done up to this time, and has the leader look at it then.
fn set_done(fixture: &QueueFixture, name: &str, time: SystemTime) {
    let ms = unix_ms(time);
    fixture.server.command(&["HSET", &key(fixture, "stored-schedules"), &format!("done:{name}"), &ms]);
    fixture.server.command(&["ZADD", &key(fixture, "stored-due"), &ms, name]);
}

fn miss_three(fixture: &QueueFixture, name: &str) {
    set_done(fixture, name, SystemTime::now() - 3 * distant_interval());
}

fn writes(server: &Server) -> u64 {
    let info = server.command(&["INFO", "persistence"]);
    let count = info.text().lines().find_map(|line| line.strip_prefix("rdb_changes_since_last_save:"));
    count.and_then(|count| count.parse().ok()).expect("a count")
}

/// Sets, changes, pauses, runs, resumes and removes a schedule.
fn check_life(url: &str) -> TaskResult {
    let (runner, runs) = Runs::start(TaskRunner::builder(url, "shop"), note());
    let client = Client::builder(url, "shop").call_limit(CAP).connect()?;
    let mut seen = Vec::new();
    for payload in ["first", "first", "second"] {
        client.set_schedule(note(), payload, often("ada"))?;
        seen.extend(runs.until(payload));
    }
    client.pause_schedule("ada")?;
    seen.extend(runs.drain(&client));
    let dues = Vec::from_iter(seen.iter().map(|(_, due)| due.expect("it was due")));
    assert!(dues.windows(2).all(|pair| pair[0] + TICK == pair[1]), "{seen:?}");

    client.run_schedule("ada")?;
    assert_eq!(runs.drain(&client), [("second".to_owned(), None)]);
    let resumed_at = SystemTime::now();
    client.resume_schedule("ada")?;
    assert!(runs.until("second")[0].1 >= Some(resumed_at));

    assert!(client.remove_schedule("ada")?);
    runs.drain(&client);
    // The removed one would be due with this one.
    client.set_schedule(note().unique(HOUR), "witness", often("bob"))?;
    assert_eq!([runs.until("witness").len(), runs.until("witness").len()], [1, 1]);
    assert_eq!([client.remove_schedule("ada")?, client.remove_schedule("bob")?], [false, true]);
    assert_eq!(client.schedules()?, []);
    Ok(runner.stop(CAP)?)
}

#[test]
fn it_runs_until_it_is_removed_with_the_released_permissions_and_leaves_no_key() -> TaskResult {
    let server = Server::start();
    set_user(&server, "tasks", &Vec::from_iter(MINIMAL_ACL.split_whitespace()));
    check_life(&server.url().replace("://", "://tasks:tasks@"))?;
    for pattern in ["*stored*", "*schedules*"] {
        assert_eq!(server.command(&["KEYS", pattern]).list(), []);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn it_works_on_a_cluster() -> TaskResult {
    let nodes: [Server; 3] = nodes();
    check_life(&nodes[0].cluster_url())
}

#[test]
#[ignore = "slow"]
fn it_works_with_the_numbers_of_lua_54() -> TaskResult {
    let server = Server::start();
    let proxy = lua_54::strict_proxy(&server);
    check_life(&format!("redis://{}?ephemeral=true", proxy.address))?;
    assert_eq!(lua_54::differences(&server), [""; 0]);
    Ok(())
}

#[test]
fn a_repeat_changes_nothing_and_only_a_new_timing_starts_from_now() -> TaskResult {
    let fixture = QueueFixture::new("set-again");
    let client = fixture.client().connect()?;
    client.set_schedule(note(), "old", rarely("ada"))?;
    miss_three(&fixture, "ada");
    let overdue = info(&client, "ada").next;

    let before = writes(&fixture.server);
    client.set_schedule(note(), "old", rarely("ada"))?;
    // It only sets and deletes a field, so that WAIT has a write to wait for.
    assert_eq!(writes(&fixture.server), before + 2);

    client.set_schedule(note(), "new", rarely("ada").missed(Missed::All))?;
    let changed = info(&client, "ada");
    assert_eq!((changed.payload.as_str(), changed.missed, changed.next), ("\"new\"", Missed::All, overdue));

    let nightly = Schedule::cron(&distant_cron(), "Europe/Berlin").name("ada");
    client.set_schedule(note(), "new", nightly.clone())?;
    assert_eq!(info(&client, "ada").next, nightly.next_after(SystemTime::now()));

    client.pause_schedule("ada")?;
    client.set_schedule(note(), "new", often("ada"))?;
    assert!(info(&client, "ada").paused);
    Ok(())
}

#[test]
fn setting_it_again_restarts_it_after_a_lost_marker_or_a_clock_that_was_set_back() -> TaskResult {
    let fixture = QueueFixture::new("repair");
    let client = fixture.client().connect()?;
    client.set_schedule(note(), "ada", often("ada"))?;
    fixture.server.command(&["DEL", &key(&fixture, "schedules")]);
    client.set_schedule(note(), "ada", often("ada"))?;
    assert_eq!(fixture.server.command(&["HEXISTS", &key(&fixture, "schedules"), "stored"]).int(), 1);

    set_done(&fixture, "ada", SystemTime::now() + HOUR);
    client.set_schedule(note(), "ada", often("ada"))?;
    let (_runner, runs) = Runs::start(fixture.builder(), note());
    runs.until("ada");
    Ok(())
}

#[test]
fn missed_times_follow_the_policy_also_for_unique_and_limited_tasks() -> TaskResult {
    for task in [note(), note().unique_by(HOUR, String::clone), note().concurrency(1)] {
        let fixture = QueueFixture::new("stored-missed");
        let client = fixture.client().task(&task).connect()?;
        for missed in [Missed::Once, Missed::Skip, Missed::All] {
            client.set_schedule("note", missed.as_str(), rarely(missed.as_str()).missed(missed))?;
            miss_three(&fixture, missed.as_str());
        }

        let (_runner, runs) = Runs::start(fixture.builder(), task);
        wait_until(|| {
            client.schedules().expect("an answer").iter().all(|it| it.next > Some(SystemTime::now()))
        });
        let mut seen = Vec::from_iter((0..4).map(|_| runs.0.recv_timeout(CAP).expect("a run").0));
        seen.sort();
        assert_eq!(seen, ["all", "all", "all", "once"]);
        assert_eq!(runs.drain(&client), []);
    }
    Ok(())
}

#[test]
fn it_follows_its_task_to_a_queue_that_nobody_serves_and_is_found_there() -> TaskResult {
    let fixture = QueueFixture::new("stored-queues");
    let client = fixture.client().connect()?;
    client.set_schedule(note(), "ada", often("ada"))?;
    client.set_schedule(note().queue("reports"), "ada", often("ada"))?;
    assert_eq!(client.schedules()?, []);

    let _leader = Runs::start(fixture.builder(), note());
    let stream = format!("{}:reports", fixture.group);
    wait_until(|| fixture.server.command(&["XLEN", &stream]).int() > 0);
    client.pause_schedule("ada")?;
    assert!(info(&client, "ada").paused);
    assert!(client.remove_schedule("ada")?);
    assert_eq!(client.for_queue("reports")?.schedules()?, []);
    Ok(())
}

#[test]
fn bad_input_is_refused_and_stores_nothing() -> TaskResult {
    let fixture = QueueFixture::new("stored-refused");
    let (runner, _) = Runs::start(fixture.builder().periodic("note", "", rarely("declared")), note());
    let client = runner.client();
    wait_until(|| client.schedule("declared").expect("an answer").is_some());

    let cases = [
        (client.set_schedule("note", "", Schedule::cron("61 3 * * *", "UTC")), "not a cron expression"),
        (client.set_schedule("note", "", Schedule::cron("0 3 * * *", "Berlin")), "no time zone"),
        (client.set_schedule("note", &"x".repeat(64 << 10), rarely("ada")), "store the data elsewhere"),
        (client.set_schedule("note", "", rarely(&"x".repeat(513))), "name has 513 bytes"),
        (client.set_schedule("", "", rarely("ada")), "name is empty"),
        (client.set_schedule("note", "", rarely("declared")), "a runner declares it"),
        (client.for_queue("other")?.set_schedule("note", "", rarely("declared")), "a runner declares it"),
        (client.remove_schedule("declared").map(drop), "a runner declares it"),
    ];
    for (result, expected) in cases {
        let error = result.expect_err(expected);
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains(expected), "{error}");
    }
    assert_eq!(fixture.server.command(&["KEYS", "tests:queue:stored-*"]).list(), []);
    Ok(())
}

#[test]
fn a_full_server_refuses_a_change_but_not_a_removal() -> TaskResult {
    let fixture = QueueFixture::new("stored-full");
    let client = fixture.client().connect()?;
    client.set_schedule(note(), "old", rarely("ada"))?;
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    for task in [note(), note().queue("other")] {
        client.set_schedule(task, "new", rarely("ada")).expect_err("the server is full");
        assert_eq!(info(&client, "ada").payload, "\"old\"");
    }
    assert!(client.remove_schedule("ada")?);
    Ok(())
}

#[test]
fn a_declaration_overrides_it_for_as_long_as_it_lasts() {
    in_own_process(|| {
        let warnings = warnings();
        let fixture = QueueFixture::new("overridden");
        let (leader, runs) = Runs::start(fixture.builder(), note());
        let client = leader.client();
        client.set_schedule("note", "stored", often("ada")).expect("it is set");
        let mut seen = runs.until("stored");

        // It fetches no task of this queue, so they stay in order.
        let deploy = fixture.builder().queue(fixture.queue().weight(0)).add_queue("idle");
        let deploy =
            deploy.declare("note").periodic("note", "declared", often("ada")).start().expect("it starts");
        seen.extend(runs.until("declared"));
        for _ in 0..3 {
            let next = runs.until("declared");
            assert_eq!(next.len(), 1, "{next:?}");
            seen.extend(next);
        }
        assert!(!info(client, "ada").stored);
        wait_until(|| !warnings.with("adds no task").is_empty());

        deploy.stop(CAP).expect("it stops");
        seen.extend(runs.until("stored"));
        assert!(seen.is_sorted_by(|one, next| one.1 < next.1), "{seen:?}");
        assert_eq!(warnings.with("adds no task").len(), 1);

        client.set_schedule("note", "again", often("ada")).expect("a retired name is free");
        client.pause_schedule("ada").expect("it exists");
        assert!(matches!(&client.schedules().expect("an answer")[..], [only] if only.stored && only.paused));
    });
}

#[test]
fn broken_schedules_are_reported_and_stop_no_other() -> TaskResult {
    let fixture = QueueFixture::new("stored-broken");
    fixture.client().connect()?.set_schedule(note(), "stored", often("ada"))?;
    // These have no fields, and are more than one read takes.
    let index = key(&fixture, "stored-due");
    fixture.server.command(&["EVAL", "for i = 1, 600 do redis.call('ZADD', KEYS[1], i, i) end", "1", &index]);
    let (_runner, runs) = Runs::start(fixture.builder(), note());
    runs.until("stored");
    fixture.wait_for_error(ErrorKind::Permanent, "schedule \"1\" cannot be read");
    Ok(())
}

#[test]
fn a_broken_index_is_reported_and_stops_no_declared_schedule() -> TaskResult {
    let fixture = QueueFixture::new("broken-index");
    fixture.client().connect()?.set_schedule(note(), "stored", often("ada"))?;
    fixture.server.command(&["SET", &key(&fixture, "stored-due"), "of the wrong type"]);
    let (runner, runs) = Runs::start(fixture.builder().periodic("note", "declared", often("bob")), note());
    fixture.wait_for_error(ErrorKind::Permanent, "stored-schedules");
    runs.drain(runner.client());
    runs.until("declared");
    Ok(())
}

#[test]
fn pages_have_both_kinds_in_the_order_of_their_names() -> TaskResult {
    let fixture = QueueFixture::new("pages");
    let builder = fixture.builder().periodic("note", "", rarely("b")).periodic("note", "", rarely("z"));
    let (runner, _) = Runs::start(builder, note());
    let client = runner.client();
    for name in ["ü", "c:d", "(a"] {
        client.set_schedule("note", "", rarely(name))?;
    }
    wait_until(|| client.schedules().expect("an answer").len() == 5);

    let pages: [(_, &[_]); 4] = [("", &["(a", "b"]), ("b", &["c:d", "z"]), ("z", &["ü"]), ("ü", &[])];
    for (after, expected) in pages {
        assert_eq!(Vec::from_iter(client.schedules_after(after, 2)?.into_iter().map(|it| it.name)), expected);
    }
    Ok(())
}

#[test]
fn a_group_without_any_sends_no_command_for_them() -> TaskResult {
    let server = Server::start();
    let has_asked = Arc::new(AtomicBool::new(false));
    let noted = Arc::clone(&has_asked);
    let proxy = command_proxy::with_script_texts(&server, move |command| {
        noted.fetch_or(command.iter().any(|word| word.starts_with(b"shop:queue:stored-")), Ordering::SeqCst);
    });
    let builder = TaskRunner::builder(format!("redis://{}?ephemeral=true", proxy.address), "shop");
    let (runner, runs) = Runs::start(builder.periodic("note", "declared", often("ada")), note());
    let client = runner.client();
    runs.until("declared");
    client.pause_schedule("ada")?;
    client.run_schedule("ada")?;
    client.schedules()?;
    runs.drain(client);
    client.resume_schedule("ada")?;
    runs.until("declared");
    assert!(!has_asked.load(Ordering::SeqCst));

    client.set_schedule("note", "", rarely("bob"))?;
    assert!(has_asked.load(Ordering::SeqCst));
    Ok(())
}

#[test]
fn a_change_and_its_repeat_wait_for_the_replicas() -> TaskResult {
    let servers = Replicas::start(1);
    let url = servers.master.url();
    let client = Client::builder(url, "shop").wait_for_replicas(1).call_limit(CAP).connect()?;
    for is_set in [true, true, false, false] {
        let before = writes(&servers.master);
        let waits = servers.master.admin().calls("wait");
        if is_set {
            client.set_schedule(note(), "ada", rarely("ada"))?;
        } else {
            client.remove_schedule("ada")?;
        }
        assert_ne!(writes(&servers.master), before, "WAIT needs a write to wait for");
        assert!(servers.master.admin().calls("wait") > waits);
        let exists = servers.replica(0).command(&["EXISTS", "shop:queue:stored-schedules:shop"]).int();
        assert_eq!(exists, i64::from(is_set));
    }
    Ok(())
}

#[test]
fn an_unconfirmed_change_is_made_in_any_queue_and_has_an_unknown_outcome() -> TaskResult {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "default", "-wait"]);
    let client = Client::builder(server.url(), "shop").wait_for_replicas(1).call_limit(CAP).connect()?;
    for task in [note(), note().queue("reports")] {
        client.set_schedule(note().queue("old"), "ada", rarely("ada")).expect_err("no replica has it");
        let error = client.set_schedule(task, "ada", rarely("ada")).expect_err("no replica has it");
        assert_eq!(error.kind(), ErrorKind::Unknown);
        assert!(info(&client, "ada").stored);

        let error = client.remove_schedule("ada").expect_err("no replica has it");
        assert_eq!(error.kind(), ErrorKind::Unknown);
        assert_eq!(client.schedule("ada")?, None);
    }
    Ok(())
}

#[test]
fn a_retired_schedule_can_be_paused_while_another_queue_is_unreadable() -> TaskResult {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    client.set_schedule(note().queue("mail"), "", rarely("other"))?;
    server.command(&["SET", "shop:mail:schedules:shop", "of another type"]);
    for field in ["timing:old", "message:old", "done:old", "retired:old"] {
        server.command(&["HSET", "shop:queue:schedules:shop", field, "1"]);
    }

    client.pause_schedule("old")?;
    assert!(info(&client, "old").paused);
    assert!(client.schedule("other").is_err());
    Ok(())
}
