//! The command line with a server.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use harness::command_line::{fails, nowhere, queue, queue_fails, taskrunner};
use harness::process::signal;
use harness::{CAP, Campaign, Process, Reply, Server, eventually, run, unique_group};
use rustix::process::Signal;
use serde_json::Value;
use taskrunner::election::{self, RedisStore};
use taskrunner::runner::{Client, Context, Queue, Task, TaskRunner};

const GROUP: &str = "example";

const OPTIONS: [&str; 6] = ["--group", GROUP, "--prefix", "example_tasks", "--queue", "default"];

/// The output of `status`, which must succeed and print nothing on standard error.
#[track_caller]
fn status(server: &Server, group: &str, format: &str) -> String {
    let args = ["status", "--group", group, "--redis", &server.url(), "--format", format];
    let output = run(&mut taskrunner(&args));
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[track_caller]
fn status_json(server: &Server, group: &str) -> Value {
    let printed = status(server, group, "json");
    assert_eq!(printed.lines().count(), 1, "{printed:?}");
    serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{error}: {printed:?}"))
}

#[test]
fn status_says_who_holds_the_lease_and_for_how_long() {
    let server = Server::start();
    let key = "taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P";
    let none = format!(
        "{{\"group\":\"example\",\"key\":\"{key}\",\"holder\":null,\"token\":null,\"remaining_ms\":null,"
    );
    assert!(status(&server, "example", "json").starts_with(&none));
    let none = format!("group      example\nkey        {key}\nholder     nobody\nnote       no such group");
    assert!(status(&server, "example", "text").starts_with(&none));
    let check = || {
        run(&mut taskrunner(&["status", "--check", "--group", "example", "--redis", &server.url()])).status
    };
    assert_eq!(check().code(), Some(3), "nobody leads");

    let mut ours = Campaign::start("example", &server.url(), &["--name", "web-1", "--ttl", "60s"]);
    let id = ours.wait_event(0, "started", CAP).text("id").to_owned();
    let token = ours.wait_event(0, "promoted", CAP).number("token");
    assert_eq!(check().code(), Some(0));
    let found = status_json(&server, "example");
    assert!(id.starts_with("web-1/"));
    assert_eq!((found["holder"].as_str(), found["token"].as_u64()), (Some(id.as_str()), Some(token)));
    let remaining = found["remaining_ms"].as_u64();
    assert!(remaining.is_some_and(|ms| (1..=60_000).contains(&ms)), "{found}");
    let text = status(&server, "example", "text");
    assert!(text.contains(&format!("holder     {id}\ntoken      {token}\nremaining  ")), "{text}");
    ours.terminate();
    ours.wait_exit(CAP);
    assert_eq!(status_json(&server, "example")["holder"], Value::Null, "a stopped instance holds nothing");

    // A lease that is parked has no holder.
    server.command(&["SET", key, "hold/web-1/x", "PX", "60000"]);
    let found = status_json(&server, "example");
    assert_eq!((&found["holder"], &found["token"]), (&Value::Null, &Value::Null), "{found}");
    assert!(found["remaining_ms"].as_u64().is_some_and(|ms| ms > 1), "{found}");
    assert!(status(&server, "example", "text").contains("holder     nobody\nparked     "));
    server.command(&["DEL", key]);

    // A lease of the Go implementation has no token; that of the last term must not be shown for it.
    server.command(&["SET", key, "GO", "PX", "60000"]);
    let found = status_json(&server, "example");
    assert_eq!((found["holder"].as_str(), &found["token"]), (Some("GO"), &Value::Null));
    assert!(found["remaining_ms"].as_u64().is_some_and(|ms| (1..=60_000).contains(&ms)), "{found}");
    assert!(status(&server, "example", "text").contains("token      none\n"));

    server.command(&["SET", key, "two\nlines\u{1b}[2J"]);
    let found = status_json(&server, "example");
    assert_eq!(
        (found["holder"].as_str(), &found["remaining_ms"]),
        (Some("two\nlines\u{1b}[2J"), &Value::Null)
    );
    let text = status(&server, "example", "text");
    assert!(text.contains("remaining  without expiry\n") && !text.contains('\u{1b}'), "{text:?}");
    assert_eq!(text.lines().count(), 6, "{text:?}");
}

#[test]
fn status_fails_in_one_line_where_redis_does_not_answer() {
    let server = Server::with(&["--requirepass", "hunter2"]);
    let ask = |url: &str| fails(taskrunner(&["status", "--group", "example", "--redis", url]), 1);
    assert!(ask(&nowhere()).contains("refused"));
    let line = ask(&format!("redis://:hunter2-wrong@127.0.0.1:{}/", server.port()));
    assert!(line.contains("WRONGPASS"), "the server's answer is shown: {line}");
    server.freeze();
    assert!(ask(&server.url()).contains("took longer"));
}

#[test]
fn a_password_appears_nowhere_in_the_output_nor_in_the_finest_log() {
    let server = Server::with(&["--requirepass", "hunter2-right"]);
    let url = |password: &str| format!("redis://:{password}@127.0.0.1:{}/", server.port());
    let start = |password: &str| {
        let args = ["campaign", "--group", "password", "--format", "json", "--redis", &url(password)];
        let mut command = taskrunner(&args);
        command.env("RUST_LOG", "trace");
        Campaign::spawn(command)
    };
    let mut wrong = start("hunter2-wrong");
    let mut right = start("hunter2-right");
    let error = wrong.wait_for(|line| line.is("error"), CAP);
    assert_eq!(error.text("kind"), "permanent", "{}", error.value);
    right.wait_for(|line| line.is("promoted"), CAP);
    for candidate in [&mut wrong, &mut right] {
        candidate.terminate();
        candidate.wait_exit(CAP);
        let log = candidate.stderr();
        assert!(log.contains(" trace "), "there is a log: {log:?}");
        let lines: Vec<Value> = candidate.lines().into_iter().map(|line| line.value).collect();
        for output in [log, format!("{lines:?}")] {
            assert!(!output.contains("hunter2"), "{output}");
        }
    }
}

#[test]
fn a_closed_standard_output_ends_the_process_which_gives_the_lease_back() {
    let server = Server::start();
    let group = unique_group("closed-output");
    let url = server.url();
    let args = ["campaign", "--group", &group, "--redis", &url, "--format", "json", "--sample", "20ms"];
    let mut command = taskrunner(&args);
    let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
    ours.set_read_timeout(Some(CAP)).expect("it can be set");
    let mut process = Process::spawn(command.stdout(OwnedFd::from(theirs)).stderr(Stdio::piped()));
    let mut stdout = BufReader::new(ours);
    let mut key = None;
    loop {
        let mut text = String::new();
        stdout.read_line(&mut text).expect("a line");
        let line: Value = serde_json::from_str(&text).expect("JSON");
        match line["event"].as_str() {
            Some("started") => key = line["key"].as_str().map(str::to_owned),
            Some("promoted") => break,
            _ => {}
        }
    }
    let key = key.expect("started comes first");
    assert_ne!(server.command(&["GET", &key]), Reply::Nil);
    drop(stdout);

    // A reading is printed every 100 ms, so the next write comes soon.
    let status = process.wait();
    let mut stderr = String::new();
    process.take_stderr().read_to_string(&mut stderr).expect("text");
    assert_eq!(status.code(), Some(1), "{status}: {stderr}");
    assert!(stderr.contains("standard output") && stderr.lines().count() == 1, "{stderr:?}");
    assert_eq!(server.command(&["GET", &key]), Reply::Nil, "the lease was released");
}

#[test]
fn one_signal_ends_a_candidate_whose_output_nobody_reads() {
    let server = Server::start();
    let group = unique_group("unread-output");
    let (mut output, _unread) = UnixStream::pair().expect("a pair of sockets");
    output.set_nonblocking(true).expect("it can be set");
    while output.write(&[b'\n'; 4096]).is_ok() {}
    output.set_nonblocking(false).expect("it can be set");
    let mut command = taskrunner(&["campaign", "--group", &group, "--redis", &server.url()]);
    command.stdout(OwnedFd::from(output)).stderr(Stdio::piped());
    let mut process = Process::spawn(&mut command);
    let store = RedisStore::open(&server.url()).expect("a good URL");
    let leader = || election::inspect(&store, &group).expect("the server answers").leader;
    eventually(CAP, || leader().ok_or("nobody leads"));
    process.signal(Signal::TERM);
    let status = process.wait();
    let mut stderr = String::new();
    process.take_stderr().read_to_string(&mut stderr).expect("text");
    assert_eq!(status.code(), Some(1), "{status}: {stderr}");
    assert!(stderr.contains("standard output"), "{stderr:?}");
    assert_eq!(leader(), None, "the lease was released");
}

#[test]
fn a_second_signal_ends_the_process_while_the_first_one_waits_for_redis() {
    for [first, second] in [[Signal::TERM, Signal::TERM], [Signal::INT, Signal::TERM]] {
        let server = Server::start();
        // With leader work it tries to release the lease for a ttl, which is longer than the cap.
        let work = format!("--write-token={}/missing", server.dir().display());
        let mut candidate =
            Campaign::start(&unique_group("two-signals"), &server.url(), &["--ttl", "120s", &work]);
        candidate.wait_for(|line| line.is("promoted"), CAP);
        server.freeze();
        signal(candidate.pid(), first);
        let demoted = candidate.wait_for(|line| line.is("demoted"), CAP);
        assert_eq!(demoted.text("reason"), "stopped");
        // Signals within 500 ms of the first are one with it.
        let status = eventually(CAP, || {
            signal(candidate.pid(), second);
            candidate.try_exit().ok_or("it still runs")
        });
        assert_eq!(status.signal(), Some(second.as_raw()), "{status}");
        assert!(
            candidate.lines().iter().all(|line| !line.is("stopped")),
            "it was killed before it had stopped"
        );
    }
}

/// `timeout` sends its signal to the process, and at once to its group.
#[test]
fn a_signal_that_comes_twice_at_once_is_one_and_the_lease_is_released() {
    let server = Server::start();
    let mut candidate = Campaign::start(&unique_group("one-signal"), &server.url(), &[]);
    candidate.wait_for(|line| line.is("promoted"), CAP);
    // Both arrive when it resumes. They differ, because the kernel would merge two of the same kind.
    candidate.freeze();
    signal(candidate.pid(), Signal::TERM);
    signal(candidate.pid(), Signal::INT);
    candidate.thaw();
    assert_eq!(candidate.wait_exit(CAP).code(), Some(0));
    assert!(candidate.lines().last().is_some_and(|line| line.is("stopped")));
}

#[test]
fn one_interrupt_stops_a_candidate_as_sigterm_does() {
    let server = Server::start();
    let mut candidate = Campaign::start(&unique_group("interrupt"), &server.url(), &[]);
    candidate.wait_for(|line| line.is("promoted"), CAP);
    signal(candidate.pid(), Signal::INT);
    assert_eq!(candidate.wait_exit(CAP).code(), Some(0));
    assert!(candidate.lines().last().is_some_and(|line| line.is("stopped")));
}

/// The output of a `queue` command, which must succeed and warn of nothing but a missing group.
#[track_caller]
fn prints(server: &Server, command: &[&str]) -> String {
    let command = [command, &OPTIONS].concat();
    let output = run(&mut queue(&server.url(), &command));
    let is_quiet =
        String::from_utf8_lossy(&output.stderr).lines().all(|line| line.contains("does not exist"));
    assert!(output.status.success() && is_quiet, "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[track_caller]
fn json(server: &Server, command: &[&str]) -> Vec<Value> {
    let printed = prints(server, &[command, &["--format", "json"]].concat());
    printed.lines().map(|line| serde_json::from_str(line).expect("a JSON object a line")).collect()
}

#[test]
fn a_queue_that_is_not_there_is_shown_as_empty() {
    let server = Server::start();
    let text = prints(&server, &["stats"]);
    for line in [
        "stream          example_tasks:default",
        "length          0",
        "oldest          none",
        "leader          nobody",
    ] {
        assert!(text.lines().any(|found| found == line), "{line:?} is not in\n{text}");
    }
    let found = json(&server, &["stats"]).remove(0);
    assert_eq!(
        (&found["length"], &found["oldest_ms"], &found["leader"]),
        (&0.into(), &Value::Null, &Value::Null)
    );
    assert!(text.starts_with("group           example, which has run no tasks"), "{text}");
    assert_eq!(found["has_group"], false);
    assert_eq!(
        prints(&server, &["delayed"]),
        "no delayed tasks in queue \"example_tasks:default\" of group \"example\"\n"
    );
    assert_eq!(
        prints(&server, &["schedules"]),
        "no periodic tasks in queue \"example_tasks:default\" of group \"example\"\n"
    );
    assert_eq!(prints(&server, &["dead", "list"]), "no dead letters\n");
    for command in [&["delayed"][..], &["schedules"], &["dead", "list"]] {
        assert_eq!(json(&server, command), [Value::Null; 0]);
    }
}

fn client(server: &Server) -> Client {
    let client = Client::builder(server.url(), GROUP).queue(Queue::new("example_tasks", "default"));
    client.task("mail").connect().expect("a good description")
}

#[test]
fn tasks_are_cancelled_by_their_ids() {
    let server = Server::start();
    let client = client(&server);
    let ids = [(); 3].map(|()| client.dispatch("mail", &1).expect("it is dispatched"));
    let text = prints(&server, &["cancel", &ids[0]]);
    assert_eq!(text, format!("{}  removed from queue \"example_tasks:default\"\n", ids[0]));
    server.command(&["XGROUP", "CREATE", "example_tasks:default", GROUP, "0-0"]);
    let read = ["XREADGROUP", "GROUP", GROUP, "c", "COUNT", "1", "STREAMS", "example_tasks:default", ">"];
    server.command(&read);
    let found = json(&server, &["cancel", &ids[1], &ids[2]]);
    let outcomes = found.iter().map(|line| (line["id"].as_str(), line["outcome"].as_str()));
    let expected = [(ids[1].as_str(), "requested"), (&ids[2], "removed")];
    assert_eq!(outcomes.collect::<Vec<_>>(), expected.map(|(id, outcome)| (Some(id), Some(outcome))));
    let command = [&["cancel", &ids[0]], &OPTIONS[..]].concat();
    let output = run(&mut queue(&server.url(), &command));
    let said = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(output.status.code() == Some(1) && said.contains("have ended, are dead letters"), "{said}");
}

#[test]
fn what_waits_is_delayed_and_dead_is_shown_as_text_and_as_json() {
    let server = Server::start();
    let client = client(&server);
    for number in 0..3 {
        client.dispatch("mail", &number).expect("it is dispatched");
    }
    server.command(&["XGROUP", "CREATE", "example_tasks:default", GROUP, "0-0"]);
    server.command(&[
        "XREADGROUP",
        "GROUP",
        GROUP,
        "c",
        "COUNT",
        "1",
        "STREAMS",
        "example_tasks:default",
        ">",
    ]);
    let hour = Duration::from_secs(3600);
    let first = client.dispatch_after("mail", &"two\nlines\u{1b}[2J", hour).expect("it is dispatched");
    client.dispatch_after("mail", &1_790_000_000_000_000_001_u64, 2 * hour).expect("it is dispatched");
    let now = server.command(&["TIME"]).list()[0].text().parse::<u64>().expect("seconds");
    server.command(&[
        "HSET",
        "taskrunner:example:instances",
        "id",
        &format!("{now}000 4 host\texample_tasks:default"),
    ]);
    server.command(&["HSET", "taskrunner:example:metrics", "mail_sum", "400000", "mail_count", "2"]);
    server.command(&[
        "SET",
        "taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P",
        "GO\u{1b}[2J",
        "PX",
        "60000",
    ]);

    let found = json(&server, &["stats"]).remove(0);
    let of = |name: &str| found[name].as_u64();
    assert_eq!(
        (of("length"), of("pending"), of("failing"), of("delayed"), of("dead")),
        (Some(3), Some(1), Some(0), Some(2), Some(0))
    );
    assert_eq!((of("instances"), of("workers"), of("average_us")), (Some(1), Some(4), Some(200_000_000)));
    assert_eq!((of("predicted_wait_ms"), found["leader"].as_str()), (Some(150_000), Some("GO\u{1b}[2J")));
    assert_eq!(found["timings"]["mail"]["count"].as_u64(), Some(2));
    assert_eq!(found["has_group"], true);
    let text = prints(&server, &["stats"]);
    assert!(text.starts_with("group           example\n"), "{text}");
    assert!(
        text.contains("predicted wait  150000 ms\n") && text.contains("mail: 2 times, 200000.000 ms"),
        "{text}"
    );
    assert!(!text.contains('\u{1b}'), "{text:?}");

    let delayed = json(&server, &["delayed"]);
    assert_eq!((delayed.len(), delayed[0]["id"].as_str()), (2, Some(first.id())));
    assert_eq!(delayed[0]["payload"].as_str(), Some("two\nlines\u{1b}[2J"));
    assert_eq!(delayed[1]["payload"].as_u64(), Some(1_790_000_000_000_000_001));
    assert_eq!(json(&server, &["delayed", "--limit", "1"]).len(), 1);
    assert_eq!(prints(&server, &["delayed", "--limit", "0"]), "");
    let text = prints(&server, &["delayed"]);
    assert_eq!(text.lines().count(), 2, "{text:?}");
    assert!(!text.contains('\u{1b}') && text.contains(first.id()), "{text:?}");

    let message =
        "{\"task_name\":\"mail\",\r\n\"payload\":{\"n\":12345678901234567890123,\n\"s\":\"\u{9b}1m\"}}";
    server.command(&[
        "XADD",
        "example_tasks:default:dead",
        "7-1",
        "payload",
        "\u{7}odd",
        "error",
        "two\nlines",
    ]);
    let ours = ["id", "5-0", "attempts", "4", "error", "no luck"];
    server.command(&[&["XADD", "example_tasks:default:dead", "7-2", "payload", message], &ours[..]].concat());
    let printed = prints(&server, &["dead", "list", "--format", "json"]);
    assert!(printed.contains("12345678901234567890123"), "no number is changed: {printed}");
    let dead = json(&server, &["dead", "list"]);
    assert_eq!((dead[0]["id"].as_str(), dead[0]["task_id"].as_str()), (Some("7-2"), Some("5-0")));
    assert_eq!((dead[0]["task"].as_str(), dead[0]["attempts"].as_u64()), (Some("mail"), Some(4)));
    assert_eq!((&dead[1]["task"], dead[1]["message"].as_str()), (&Value::Null, Some("\u{7}odd")));
    let text = prints(&server, &["dead", "list"]);
    assert_eq!(text.lines().count(), 4, "{text:?}");
    assert!(
        text.lines().all(|line| !line.contains(char::is_control)) && text.contains("no luck"),
        "{text:?}"
    );
}

#[test]
fn a_pipe_gets_long_payloads_and_errors_in_full() {
    const LENGTH: usize = 100_000;
    let server = Server::start();
    let text = "ü".repeat(LENGTH / 2);
    client(&server).dispatch_after("mail", &text, Duration::from_secs(3600)).expect("it is dispatched");
    let message = format!(r#"{{"task_name":"mail","payload":"{text}"}}"#);
    server.command(&["XADD", "example_tasks:default:dead", "*", "payload", &message, "error", &text]);
    for command in [&["delayed"][..], &["dead", "list"]] {
        assert_eq!(json(&server, command)[0]["payload"], text);
    }
    assert!(prints(&server, &["delayed"]).contains(&text));
    assert_eq!(prints(&server, &["dead", "list"]).matches(&text).count(), 2);
}

#[test]
fn what_is_with_the_dead_of_a_stream_is_not_said_to_be_of_a_group_that_does_not_exist() {
    let server = Server::start();
    server.command(&["XADD", "example_tasks:default:dead", "7-1", "payload", "{}", "attempts", "1"]);
    let dead = |text: String| text.lines().find(|line| line.starts_with("dead ")).map(str::to_owned);
    let text = prints(&server, &["stats"]);
    assert_eq!(dead(text).as_deref(), Some("dead            1, of other groups"));
    server.command(&["XGROUP", "CREATE", "example_tasks:default", GROUP, "0-0", "MKSTREAM"]);
    assert_eq!(dead(prints(&server, &["stats"])).as_deref(), Some("dead            1"));
}

#[test]
fn failed_tasks_are_listed_with_their_time_and_error_and_tried_now_by_one_command() {
    let server = Server::start();
    let queue = Queue::new("example_tasks", "default");
    let fails = |context: &Context, (): ()| match context.attempt() {
        1 => Err(std::io::Error::other("no luck")),
        _ => Ok(()),
    };
    let task =
        |name: &str, minutes: u64| Task::new(name).backoff(move |_| Duration::from_secs(60 * minutes + 30));
    let runner = TaskRunner::builder(server.url(), GROUP).queue(queue);
    let runner =
        runner.task(task("mail", 9), fails).task(task("report", 5), fails).start().expect("it starts");
    let ids = ["mail", "report"].map(|task| runner.dispatch(task, &()).expect("it is dispatched"));
    let found = eventually(CAP, || match json(&server, &["failing"]) {
        found if found.len() == 2 => Ok(found),
        found => Err(found),
    });
    assert_eq!((found[0]["task"].as_str(), found[0]["id"].as_str()), (Some("report"), Some(&*ids[1])));
    assert_eq!((found[1]["attempts"].as_u64(), &found[1]["payload"]), (Some(1), &Value::Null));
    let shown = prints(&server, &["failing", "--limit", "1"]);
    let error = "attempt 1 failed: no luck";
    assert_eq!(
        shown,
        format!("{}   in 5m  report null\n    queue \"example_tasks:default\": {error}\n", ids[1])
    );

    assert_eq!(prints(&server, &["retry", "--task", "mail"]), "retried 1 task\n");
    eventually(CAP, || match json(&server, &["failing"]) {
        found if found.len() == 1 => Ok(()),
        found => Err(found),
    });
    assert_eq!(
        prints(&server, &["retry", "--all", "--format", "json"]),
        "{\"retried\":1,\"queue\":\"example_tasks:default\"}\n"
    );
    let none = "no failing tasks in queue \"example_tasks:default\" of group \"example\"\n";
    eventually(CAP, || match prints(&server, &["failing"]) {
        found if found == none => Ok(()),
        found => Err(found),
    });
    runner.stop(CAP).expect("it stops");
    assert_eq!(server.command(&["XLEN", "example_tasks:default:dead"]).int(), 0);
}

#[test]
fn a_queue_that_keeps_what_is_done_has_the_length_of_what_is_not() {
    let server = Server::start();
    let client = client(&server);
    client.dispatch("mail", &1).expect("it is dispatched");
    let id = client.dispatch("mail", &2).expect("it is dispatched");
    client.dispatch("mail", &3).expect("it is dispatched");
    server.command(&["XGROUP", "CREATE", "example_tasks:default", GROUP, "0-0"]);
    server.command(&[
        "XREADGROUP",
        "GROUP",
        GROUP,
        "c",
        "COUNT",
        "2",
        "STREAMS",
        "example_tasks:default",
        ">",
    ]);
    server.command(&["XACK", "example_tasks:default", GROUP, &id]);
    let length = |more: &[&str]| json(&server, &[&["stats"], more].concat())[0]["length"].as_u64();
    assert_eq!((length(&[]), length(&["--keep-acknowledged"])), (Some(2), Some(2)));
    // The server no longer knows how many entries are new, and they are too large to be read and counted.
    for _ in 0..3 {
        client.dispatch("mail", &"x".repeat(200_000)).expect("it is dispatched");
    }
    let last = client.dispatch("mail", &5).expect("it is dispatched");
    server.command(&["XDEL", "example_tasks:default", &last]);
    let found = json(&server, &["stats", "--keep-acknowledged"]).remove(0);
    assert_eq!(found["length_is_estimate"], true, "{found}");
    let text = prints(&server, &["stats", "--keep-acknowledged"]);
    assert!(text.contains("\nlength          about "), "{text}");
}

#[test]
fn a_server_that_does_not_answer_or_refuses_is_told_in_one_line() {
    let server = Server::with(&["--requirepass", "hunter2"]);
    let requeue = ["dead", "requeue", "--all"];
    for command in [&["stats"][..], &["delayed"], &["schedules"], &["dead", "list"], &requeue] {
        let command = [command, &["--group", GROUP]].concat();
        let said = queue_fails(&server.url(), &command, 1);
        assert!(said.contains("NOAUTH") || said.contains("password"), "{said}");
        let wrong = server.url().replace("redis://", "redis://:hunter3@");
        let said = queue_fails(&wrong, &command, 1);
        assert!(!said.contains("hunter3"), "{said}");

        let said = queue_fails("redis://127.0.0.1:1", &command, 1);
        assert!(said.contains("127.0.0.1:1"), "{said}");
        assert_eq!(said.matches("could not").count(), 1, "{said}");
    }
    let right = server.url().replace("redis://", "redis://:hunter2@");
    let output = run(&mut queue(&right, &["stats", "--group", GROUP]));
    assert!(output.status.success(), "{output:?}");
    let mut admin = server.admin();
    admin.command(&["AUTH", "hunter2"]);
    admin.command(&["SET", &format!("{GROUP}:queue"), "text"]);
    let said = queue_fails(&right, &["stats", "--group", GROUP], 1);
    assert!(said.contains(&format!("{GROUP}:queue")) && said.contains("WRONGTYPE"), "{said}");
}

#[test]
fn schedules_are_listed_and_run_paused_or_resumed_by_one_command() {
    let server = Server::start();
    let now: u64 = server.command(&["TIME"]).list()[0].text().parse().expect("seconds");
    let add = |name: &str, timing: &str, done: u64| {
        let fields =
            [("timing", timing), ("done", &format!("{done}000")), ("declared", &format!("{now}000"))];
        let message = r#"{"task_name":"mail","payload":[1,"\u001b"]}"#;
        for (field, value) in [&fields[..], &[("missed", "skip"), ("message", message)]].concat() {
            let key = ["example_tasks:default:schedules:", GROUP].concat();
            server.command(&["HSET", &key, &format!("{field}:{name}"), value]);
        }
    };
    // An hour that does not end while this test runs.
    let hour = now / 3600 * 3600 + 3600;
    add("a long name of a schedule, longer than its column, and than a line", "every 1h", hour - 60);
    add("nightly", "0 3 1 1 * Europe/Berlin", now);
    add("odd\u{1b}[2J", "nonsense", now);
    let text = prints(&server, &["schedules"]);
    let lines: Vec<_> = text.lines().collect();
    assert!(lines.len() == 4 && lines[1].ends_with("every 1h"), "{text}");
    assert!(!text.trim_end().replace('\n', "").contains(char::is_control), "{text:?}");
    assert!(lines[0].starts_with("SCHEDULE ") && lines[2].starts_with("nightly  "), "{text}");
    assert!(lines[2].contains("  never ") && lines[2].ends_with("0 3 1 1 * Europe/Berlin"), "{text}");
    add("late", "every 1m", now - 300);
    let text = prints(&server, &["schedules"]);
    assert!(text.contains("m late  ") && text.contains("Nobody runs these tasks"), "{text}");

    let done = json(&server, &["schedules", "run", "nightly"]).remove(0);
    let id = done["id"].as_str().expect("an id");
    assert_eq!(server.command(&["XRANGE", "example_tasks:default", id, id]).list().len(), 1);
    assert_eq!(prints(&server, &["schedules", "pause", "nightly"]), "nightly is paused\n");
    let nightly =
        || json(&server, &["schedules"]).into_iter().find(|found| found["name"] == "nightly").expect("it");
    let found = nightly();
    assert_eq!(
        (&found["paused"], &found["next_us"], &found["missed"]),
        (&true.into(), &Value::Null, &"skip".into())
    );
    assert_eq!(
        (&found["task"], &found["payload"][0], &found["timing"]),
        (&"mail".into(), &1.into(), &"0 3 1 1 * Europe/Berlin".into())
    );
    assert!(
        found["last_us"].as_u64().is_some_and(|last| id.starts_with(&(last / 1000).to_string())),
        "{found}"
    );
    assert_eq!(prints(&server, &["schedules", "resume", "nightly"]), "nightly is resumed\n");
    assert!(nightly()["next_us"].as_u64().is_some_and(|next| next > now * 1_000_000));
    for action in ["run", "pause", "resume"] {
        let command = [&["schedules", action, "none"], &OPTIONS[..]].concat();
        let said = queue_fails(&server.url(), &command, 1);
        assert!(said.contains("there is no schedule \"none\""), "{said}");
    }
}

#[test]
fn dead_letters_are_listed_and_run_again_or_deleted_by_one_command() {
    let server = Server::start();
    let now: u64 = server.command(&["TIME"]).list()[0].text().parse().expect("seconds");
    let bury = |age: u64, task: &str, payload: &str| {
        let message = format!(
            r#"{{"unique":true,"unique_for":60,"unique_key":"{task}:{payload}","unique_lock_value":"v","task_name":"{task}","payload":{payload}}}"#
        );
        let error = format!("task {task:?} (5-0, attempt 4) failed: no luck");
        let fields = ["payload", &message, "id", "5-0", "attempts", "4", "group", GROUP, "error", &error];
        let id = format!("{}000-0", now - age);
        server.command(&[&["XADD", "example_tasks:default:dead", &id], &fields[..]].concat());
        id
    };
    let ids = [(200_000, "report", "1"), (8000, "mail", "2"), (200, "mail", "3")]
        .map(|(age, task, payload)| bury(age, task, payload));
    let expected = |id: &str, age: &str, task: &str| {
        format!(
            "{id}  {age:>4}  {task}\n    queue \"example_tasks:default\", task id 5-0: attempt 4 failed: no luck\n"
        )
    };
    let listed = [expected(&ids[2], "3m", "mail 3"), expected(&ids[1], "2h", "mail 2")].concat();
    assert_eq!(prints(&server, &["dead", "list", "--task", "mail"]), listed);
    let shown = prints(&server, &["dead", "list", "--limit", "2"]);
    assert_eq!(shown, listed + "There are more; --limit shows them.\n");

    for command in ["requeue", "delete"] {
        let would = prints(&server, &["dead", command, "--all", "--dry-run"]);
        assert_eq!(would, format!("would {command} 3 dead letters\n        2  mail\n        1  report\n"));
        let found = json(&server, &["dead", command, "--newer-than", "3h", "--dry-run"]).remove(0);
        assert_eq!((found["count"].as_u64(), found["tasks"]["mail"].as_u64()), (Some(2), Some(2)));
    }
    assert_eq!(json(&server, &["dead", "list"]).len(), 3);

    let fails = |command: &[&str]| {
        let command = [&["dead"], command, &OPTIONS].concat();
        let output = run(&mut queue(&server.url(), &command));
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("UTF-8"))
    };
    server.command(&["SET", "taskrunner:unique:mail:3", "theirs"]);
    let [done, said] = fails(&["requeue", "--task", "mail"]);
    assert!(
        done == "requeued 1 dead letter\n" && said.contains(&ids[2]) && said.contains("unique"),
        "{said}"
    );
    let [done, said] = fails(&["requeue", &ids[1]]);
    assert!(done == "requeued 0 dead letters\n" && said.contains("no such dead letter"), "{said}");
    let [done, said] = fails(&["requeue", &ids[2], "--task", "report"]);
    assert!(
        done == "requeued 0 dead letters\n" && said.contains("or the other options exclude it"),
        "{said}"
    );
    let done = prints(&server, &["dead", "delete", "--older-than", "1d", "--format", "json"]);
    assert_eq!(done, "{\"deleted\":1,\"queue\":\"example_tasks:default\"}\n");
    server.command(&["DEL", "taskrunner:unique:mail:3"]);
    assert!(prints(&server, &["dead", "requeue", &ids[2], &ids[2], "--dry-run"]).contains("1 dead letter\n"));
    let done = prints(&server, &["dead", "requeue", &ids[2], &ids[2], "--format", "json"]);
    assert_eq!(done, "{\"requeued\":1,\"duplicates\":[],\"queue\":\"example_tasks:default\"}\n");
    assert_eq!(prints(&server, &["dead", "requeue", "--all"]), "requeued 0 dead letters\n");
    assert_eq!(server.command(&["XLEN", "example_tasks:default"]).int(), 2);
}

#[test]
fn a_token_socket_that_is_missing_is_reported() {
    let (server, directory) = (Server::start(), tempfile::tempdir().expect("a temporary directory"));
    let option = format!("--write-token={}/missing", directory.path().display());
    let candidate = Campaign::start("g", &server.url(), &[&option]);
    eventually(CAP, || {
        let log = candidate.stderr();
        if log.contains("--write-token: cannot write") { Ok(()) } else { Err(log) }
    });
}

#[test]
fn a_group_that_is_masked_in_the_output_keeps_its_key() {
    let (server, group) = (Server::start(), "postgres://app:hunter2@db/shop");
    let candidate = Campaign::start(group, &server.url(), &[]);
    let token = candidate.wait_event(0, "promoted", CAP).number("token");
    let store = RedisStore::open(&server.url()).expect("a valid URL");
    let found = election::inspect(&store, group).expect("the server answers");
    assert_eq!(found.leader.and_then(|leader| leader.token), Some(token));
}
