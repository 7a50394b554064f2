//! What a dashboard reads and does: all groups at once, history, causes of dead letters, and single retries.

use std::time::{Duration, UNIX_EPOCH};

use harness::cluster::Cluster;
use harness::command_line::queue;
use harness::{CAP, Server, eventually, run};
use taskrunner::election::{Elector, RedisStore, Shards, history, inspect_shards};
use taskrunner::runner::{
    Client, Context, DeadLetterFilter, DeadLetterSummary, ErrorKind, HistorySpan, Monitor, Retry, Task,
    TaskLookup, TaskRunner,
};

const HOUR: Duration = Duration::from_secs(3600);
const DEAD: &str = "shop:queue:dead";

fn monitor(url: &str) -> Monitor {
    Monitor::new(RedisStore::open(url).expect("a valid URL"))
}

fn client(server: &Server) -> Client {
    Client::builder(server.url(), "shop").call_limit(CAP).task("job").connect().expect("valid options")
}

fn runner(url: &str, group: &str) -> TaskRunner {
    let job = |context: &Context, what: String| match &*what {
        "later" if context.attempt() == 1 => Err(Retry::after(HOUR, "not yet")),
        "fail" => Err(Retry::never(format!("no order {}", context.id()))),
        _ => Ok(()),
    };
    TaskRunner::builder(url, group).call_limit(CAP).workers(2).task("job", job).start().expect("it starts")
}

#[track_caller]
fn wait_for_value<T: PartialEq + std::fmt::Debug>(expected: T, read: impl Fn() -> T) {
    eventually(CAP, || Some(read()).filter(|found| *found != expected).map_or(Ok(()), Err));
}

/// Adds dead letters. `error` is a Lua expression of the letter's number `i`.
fn add_letters(server: &Server, count: u32, task: &str, error: &str) {
    let script = format!(
        r#"for i = 1, {count} do redis.call('XADD', KEYS[1], '*', 'payload', '{{"task_name":"{task}","payload":1}}',
           'id', '1-' .. i, 'attempts', '1', 'group', 'shop', 'error', {error}) end"#
    );
    server.command(&["EVAL", &script, "1", DEAD]);
}

fn causes(client: &Client, summary: &mut DeadLetterSummary) -> Vec<String> {
    client.summarize_dead_letters(summary, CAP).expect("a summary");
    assert!(summary.is_complete());
    summary
        .causes()
        .iter()
        .map(|cause| format!("{} {}: {}", cause.count, cause.task, cause.pattern))
        .collect()
}

#[test]
fn the_history_has_each_run_once_and_the_depth_of_an_unserved_queue() {
    let (server, cluster) = (Server::start(), Cluster::start());
    let check = |url: String| {
        let client =
            Client::builder(&url, "shop").call_limit(CAP).task("job").connect().expect("valid options");
        let unserved = client.for_queue("unserved").expect("a valid name");
        for what in ["ok", "ok", "ok", "fail", "later"] {
            client.dispatch("job", what).and(unserved.dispatch("job", what)).expect("an id");
        }
        let limited = Task::<()>::new("limited").concurrency(1);
        (0..3).for_each(|_| _ = limited.dispatch(&unserved, &()).expect("an id"));
        let runners = [runner(&url, "shop"), runner(&url, "shop")];
        let points = |client: &Client, span| client.history(span).expect("a history").points;
        let runs = |span| {
            let runs =
                points(&client, span).into_iter().filter_map(|point| point.succeeded.zip(point.failed));
            runs.fold((0, 0), |sum, runs| (sum.0 + runs.0, sum.1 + runs.1))
        };
        wait_for_value((3, 2), || runs(HistorySpan::Hour));
        wait_for_value(Some(8), || points(&unserved, HistorySpan::Hour).iter().find_map(|point| point.depth));
        let page = monitor(&url).metrics().expect("a page");
        for series in [r#"state="limited"} 2"#, r#"task="limited",limit="concurrency"} 2"#] {
            assert!(page.contains(series), "{series} is not in {page}");
        }
        client.dispatch("job", "ok").expect("an id");
        wait_for_value(0, || client.stats().expect("stats").length);
        runners.iter().for_each(|runner| runner.stop(CAP).expect("it stops"));
        assert_eq!([HistorySpan::Hour, HistorySpan::Day].map(runs), [(4, 2); 2]);
    };
    std::thread::scope(|scope| {
        [server.url(), cluster.url()].into_iter().for_each(|url| _ = scope.spawn(move || check(url)));
    });
}

#[test]
fn the_history_is_bounded_and_shows_earlier_laps_as_gaps() {
    let (server, key) = (Server::start(), "shop:queue:history:shop");
    let (now, mut admin) = (UNIX_EPOCH.elapsed().expect("a clock").as_secs(), server.admin());
    let rings = [(HistorySpan::Hour, "hour", 60, 60), (HistorySpan::Day, "day", 600, 144)];
    for (_, ring, step, length) in rings {
        for number in now / step - 2 * length..now / step - length {
            admin.command(&[
                "HSET",
                key,
                &format!("{ring}:{}", number % length),
                &format!("{} 9 9 9", number * step),
            ]);
        }
    }
    let _runner = runner(&server.url(), "shop");
    wait_for_value(true, || server.command(&["PTTL", key]).int() > 0);
    for (span, _, step, length) in rings {
        let history = client(&server).history(span).expect("a history");
        assert_eq!((history.step.as_secs(), history.points.len() as u64), (step, length));
        let mut values =
            Vec::from_iter(history.points.iter().map(|point| [point.succeeded, point.failed, point.depth]));
        values.dedup();
        assert_eq!(values[..2], [[None; 3], [Some(0); 3]]);
    }
    assert_eq!(server.command(&["HLEN", key]).int(), 204);
}

#[test]
#[ignore = "slow"]
fn a_summary_resumes_and_then_reads_only_what_has_changed() {
    let server = Server::start();
    let (client, summary) = (client(&server), &mut DeadLetterSummary::default());
    assert_eq!(causes(&client, summary), [""; 0]);
    add_letters(&server, 6000, "mail", "i % 3 == 0 and 'HTTP 503' or 'no user ' .. i");
    client.summarize_dead_letters(summary, Duration::ZERO).expect("one step");
    assert_eq!((summary.is_complete(), summary.total(), summary.others()), (false, 6000, 5750));
    let mut update = |expected: &[&str]| {
        let before = server.admin().scripts();
        assert_eq!(causes(&client, summary), expected);
        server.admin().scripts() - before
    };
    let all = update(&["4000 mail: no user *", "2000 mail: HTTP 503"]);
    add_letters(&server, 3, "sms", "'HTTP 503'");
    assert_eq!(update(&["4000 mail: no user *", "2000 mail: HTTP 503", "3 sms: HTTP 503"]), 1);
    add_letters(&server, 3, "sms", "'HTTP 503'");
    server.command(&["XTRIM", DEAD, "MAXLEN", "6003"]);
    assert!(update(&["3998 mail: no user *", "1999 mail: HTTP 503", "6 sms: HTTP 503"]) < all / 2);
    client.delete_dead_letters(&DeadLetterFilter::all().cause("mail", "HTTP 503")).expect("a count");
    update(&["3998 mail: no user *", "6 sms: HTTP 503"]);
    // As after a restore from a backup.
    server.command(&["DEL", DEAD]);
    server.command(&["XADD", DEAD, "1-1", "payload", "{", "error", "invalid"]);
    update(&["1 : invalid"]);
}

#[test]
fn a_task_with_ever_new_errors_does_not_crowd_out_other_tasks() {
    let server = Server::start();
    let (client, summary) = (client(&server), &mut DeadLetterSummary::default());
    add_letters(&server, 230, "noisy", "string.rep('x', i)");
    add_letters(&server, 2, "mail", "'down'");
    let found = causes(&client, summary);
    assert_eq!((&*found[0], found.len(), summary.others()), ("2 mail: down", 101, 130));
    server.command(&["XTRIM", DEAD, "MAXLEN", "12"]);
    assert_eq!((causes(&client, summary).len(), summary.others()), (11, 0));
}

#[test]
fn requeueing_a_cause_takes_exactly_the_letters_that_were_counted() {
    let server = Server::start();
    let (client, summary) = (client(&server), &mut DeadLetterSummary::default());
    add_letters(&server, 1, "job", "'another error'");
    let runner = runner(&server.url(), "shop");
    let ids = [(); 2].map(|()| client.dispatch("job", "fail").expect("an id"));
    wait_for_value(3, || client.stats().expect("stats").dead_letters);
    runner.stop(CAP).expect("it stops");
    assert_eq!(causes(&client, summary), ["2 job: no order *", "1 job: another error"]);
    let cause = summary.causes().remove(0);
    assert!(ids.contains(&cause.newest_task_id));
    assert_eq!(client.stats().expect("stats").last_dead_letter, Some(cause.last_failed_at));

    add_letters(&server, 1, "job", "'no order 7'");
    let filter = |id| DeadLetterFilter::all().cause(&cause.task, &cause.pattern).up_to(id);
    assert_eq!(client.requeue(&filter("")).expect_err("it is no id").kind(), ErrorKind::Permanent);
    assert_eq!(client.requeue(&filter(&cause.newest_id)).expect("a count").tasks, 2);
    assert_eq!(causes(&client, summary), ["1 job: another error", "1 job: no order *"]);
}

#[test]
#[ignore = "slow"]
fn one_failing_task_is_retried_with_or_without_an_index() {
    let server = Server::start();
    let (client, _runner) = (client(&server), runner(&server.url(), "shop"));
    client.prepare("job").send_many(["later"; 1100]).into_iter().for_each(|sent| _ = sent.expect("an id"));
    wait_for_value(1100, || client.stats().expect("stats").failing);
    let mut failing = client.failing(1100).expect("a list");
    for has_index in [true, false] {
        if !has_index {
            let index = server.command(&["KEYS", "*retries*index*"]);
            server.command(&["DEL", index.list()[0].text()]);
        }
        let id = failing.pop().expect("a task").id;
        assert!(client.retry_task(&id).expect("a reply"));
        wait_for_value(None, || client.inspector().task("queue", &id).expect("a reply"));
        assert!(!client.retry_task(&id).expect("a reply"));
        assert!(client.failing(1100).expect("a list") == failing, "another task was changed");
    }
}

#[test]
fn a_lookup_that_runs_out_of_time_says_so_and_is_resumed() {
    let server = Server::start();
    let client = client(&server);
    let last = client.prepare("job").send_many(["ok"; 3000]).remove(2999).expect("an id");
    let find = |id: &str| client.inspector().task_within("queue", id, Duration::ZERO).expect("a reply");
    assert!(matches!(find(last.id()), TaskLookup::Found(task) if task.id == last.id()));
    assert_eq!(find("1-1"), TaskLookup::Unfinished);
    wait_for_value(TaskLookup::NotFound, || find("1-1"));
}

#[test]
#[ignore = "slow"]
fn a_monitor_reads_all_groups_over_a_few_connections_and_a_broken_queue_hides_no_other() {
    let server = Server::start();
    let (url, monitor) = (server.url(), monitor(&server.url()));
    let names = ["shop", "a\"b\\", "c", "d", "e"];
    for name in names {
        let runner = runner(&url, name);
        wait_for_value(true, || runner.is_leader());
        runner.stop(CAP).expect("it stops");
        monitor.client(name).and_then(|client| client.inspector().pause("queue")).expect("it is paused");
    }
    client(&server).inspector().pause("broken").expect("it is paused");
    server.command(&["SET", "shop:broken", "text"]);
    let elector = Elector::builder(&url, "feeds").start().expect("it starts");
    let shards =
        Shards::builder(&url, "feeds", ["a", "b", "c"]).max_per_instance(2).start().expect("it starts");
    wait_for_value((true, 2), || (elector.is_leader(), shards.held().len()));

    let page = monitor.metrics().expect("a page");
    for series in [
        r#"group_up{name="shop",kind="queue"} 0"#,
        r#"group_up{name="c",kind="queue"} 1"#,
        r#"group_has_leader{name="shop",kind="queue"} 0"#,
        r#"group_has_leader{name="feeds",kind="election"} 1"#,
        r#"group_shards{name="feeds",state="unheld"} 1"#,
        r#"queue_up{name="shop",queue="broken"} 0"#,
        r#"queue_paused{name="shop",queue="queue"} 1"#,
        r#"queue_paused{name="a\"b\\",queue="queue"} 1"#,
    ] {
        assert!(page.contains(series), "{series} is not in {page}");
    }
    super::metrics::promtool(&["check", "metrics"], &[("stdin", &page)]);

    drop((elector, shards));
    let mut admin = server.admin();
    admin.command(&["CONFIG", "RESETSTAT"]);
    for name in names.repeat(4) {
        monitor.metrics().expect("a page");
        assert!(
            monitor.client(name).and_then(|client| client.stats()).expect("stats").paused_since.is_some()
        );
        history(monitor.store(), name).and(inspect_shards(monitor.store(), name)).expect("replies");
    }
    // Four threads read groups over three kinds of connection. The first page opened only those that it needed at once.
    let stats = admin.command(&["INFO", "stats"]);
    let opened =
        stats.text().lines().find_map(|line| line.strip_prefix("total_connections_received:")?.parse().ok());
    assert!(matches!(opened, Some(0..=12_u32)), "{opened:?}");
}

#[test]
fn a_monitor_says_what_it_could_not_read_and_recovers_after_a_restart() {
    let mut server = Server::start();
    let monitor = monitor(&server.url());
    let store = monitor.store();
    let read = || {
        [
            monitor.groups().err(),
            store.check("g").err(),
            inspect_shards(store, "g").err(),
            history(store, "g").err(),
        ]
    };
    assert!(read().iter().all(Option::is_none));
    server.kill();
    let actions = ["list the groups", "check the server", "list the shards", "read the history"];
    for (error, action) in read().into_iter().zip(actions) {
        let error = error.expect("the server is down").to_string();
        assert!(error.starts_with(&format!("could not {action}")), "{error}");
    }
    server.restart();
    assert!(read().iter().all(Option::is_none));
}

#[test]
fn a_user_who_cannot_write_can_check_the_settings() {
    let server = Server::with(&["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"]);
    server.command(&["ACL", "SETUSER", "default", "-@write"]);
    let findings = monitor(&server.url()).store().check_settings("g").expect("findings");
    let problems = findings.iter().filter(|finding| finding.advice.is_some()).map(|finding| finding.subject);
    assert_eq!(Vec::from_iter(problems), ["eviction", "persistence"]);
}

#[test]
fn a_full_server_and_a_failed_snapshot_are_findings() {
    let server = Server::with(&["--maxmemory", "1"]);
    std::fs::create_dir(server.dir().join("dump.rdb")).expect("a directory in the snapshot's place");
    server.command(&["BGSAVE"]);
    wait_for_value(["memory", "writes"], || {
        let findings = monitor(&server.url()).store().check_settings("g").expect("findings");
        [findings[0].subject, findings[1].subject]
    });
}

#[test]
fn stats_reports_hung_workers_early_but_not_an_ordinary_long_task() {
    let server = Server::start();
    for (seconds, average_ms, waited, status) in [
        (9, "5", 12, "ok"),
        (12, "5", 12, "stalled"),
        (12, "5", 0, "ok"),
        (12, "0", 12, "ok"),
        (12, "8000", 12, "ok"),
        (60, "0", 0, "stalled"),
    ] {
        let now = UNIX_EPOCH.elapsed().expect("a clock").as_millis();
        server.command(&["DEL", "shop:queue"]);
        server.command(&["XADD", "shop:queue", &format!("{}-0", now - waited * 1000), "payload", "{}"]);
        server.command(&[
            "HSET",
            "taskrunner:shop:instances",
            "a",
            &format!("{now} 2 host\tshop:queue\tstalled={seconds}"),
        ]);
        server.command(&["HSET", "taskrunner:shop:metrics", "job_sum", average_ms, "job_count", "1"]);
        let output = run(&mut queue(&server.url(), &["stats", "--group", "shop", "--format", "json"]));
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(&format!(r#""status":"{status}""#)), "{seconds} s, {average_ms} ms: {text}");
    }
}

#[test]
fn a_summary_and_its_filters_leave_out_other_groups_and_it_downloads_no_payloads() {
    let server = Server::start();
    let (client, summary) = (client(&server), &mut DeadLetterSummary::default());
    let large = "x".repeat(500_000);
    // The last message is invalid, but only in its payload.
    for (group, end) in [("other", "\"}"), ("shop", "\"}"), ("shop", "")] {
        let message = format!(r#"{{"task_name":"job","payload":"{large}{end}"#);
        server.command(&[
            "XADD", DEAD, "*", "payload", &message, "id", "1-1", "attempts", "1", "group", group, "error",
            "down",
        ]);
    }
    assert_eq!(causes(&client, summary), ["2 job: down"]);
    assert_eq!((summary.total(), summary.others()), (2, 0));
    let info = server.command(&["INFO", "stats"]);
    let sent = info
        .text()
        .lines()
        .find_map(|line| line.strip_prefix("total_net_output_bytes:")?.parse::<usize>().ok());
    assert!(sent.expect("a number") < large.len());

    let delete = |filter| client.delete_dead_letters(&filter).expect("a count");
    assert_eq!(delete(DeadLetterFilter::all().cause("job", "down")), 2);
    assert_eq!((causes(&client, summary).len(), summary.total()), (0, 0));

    // Another group's letter is deleted only by its id.
    let others = client.dead_letters(&DeadLetterFilter::all(), 9).expect("a list").remove(0).id;
    assert_eq!([DeadLetterFilter::all(), DeadLetterFilter::ids([others])].map(delete), [0, 1]);
}

#[test]
fn a_monitor_loses_neither_the_queues_of_a_plain_electors_group_nor_an_unreadable_group() {
    let server = Server::start();
    let monitor = monitor(&server.url());
    client(&server).dispatch("job", "ok").expect("an id");
    let elector = Elector::builder(server.url(), "shop").start().expect("it starts");
    elector.wait_for_leadership(CAP).expect("it leads");
    let group = || monitor.groups().expect("a list").remove(0);
    assert!(monitor.queues(&group()).expect("queues").contains_key("queue"));
    elector.stop().expect("it stops");
    server.command(&["ACL", "SETUSER", "default", "resetkeys", "~*taskrunner:leader:*"]);
    assert!(monitor.queues(&group()).expect("an election needs no other keys").is_empty());
    server.command(&["SET", &format!("{{{}}}:term", elector.key()), "text"]);
    assert!(group().error.is_some_and(|error| error.contains("WRONGTYPE")));
    assert!(monitor.metrics().expect("a page").contains(r#"kind="unknown"} 0"#));
}

#[test]
fn each_queue_predicts_its_wait_from_its_own_average() {
    let server = Server::start();
    let (quick, slow) = (client(&server), client(&server).for_queue("slow").expect("a valid name"));
    // Three earlier runs took an hour each.
    server.command(&["HSET", "shop:slow:history:shop", "average", "3600000000 3"]);
    quick.dispatch("job", &()).and(slow.dispatch("job", &())).expect("an id");
    let job = |context: &Context, (): ()| context.sleep(Duration::from_millis(20));
    let runner = TaskRunner::builder(server.url(), "shop")
        .call_limit(CAP)
        .add_queue("slow")
        .task("job", job)
        .start()
        .expect("it starts");
    let stats = || [&quick, &slow].map(|client| client.stats().expect("stats"));
    wait_for_value([0, 0], || stats().map(|stats| stats.length));
    runner.stop(CAP).expect("it stops");
    slow.dispatch("job", &()).expect("an id");
    let [quick, slow] = stats();
    assert!((Duration::from_millis(20)..CAP).contains(&quick.average), "{:?}", quick.average);
    assert_eq!([slow.average, slow.predicted_wait].map(|time| time.as_secs() / 60), [45, 45]);
}

#[test]
fn a_monitor_skips_a_scan_only_in_a_large_database() {
    let server = Server::start();
    let monitor = monitor(&server.url());
    let elector = Elector::builder(server.url(), "shop").start().expect("it starts");
    elector.wait_for_leadership(CAP).expect("it leads");
    let scans = || {
        let before = server.admin().calls("scan");
        assert_eq!(monitor.groups().expect("a list").len(), 1);
        server.admin().calls("scan") - before
    };
    assert_eq!([scans(), scans()], [1, 1]);
    server.command(&["EVAL", "for i = 1, 30000 do redis.call('SET', i, '') end", "0"]);
    wait_for_value(0, scans);
}
