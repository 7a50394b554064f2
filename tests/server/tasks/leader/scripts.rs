//! Some hosted servers refuse keys that a script has not declared, and commands with thousands of arguments.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fs, io, thread};

use harness::cluster::join;
use harness::scripts::lua_files;
use harness::{CAP, Reply, Server, eventually, wait_until};
use taskrunner::runner::{Context, DeadLetterFilter, Schedule, Task, TaskRunner};

const END: &str = "the workload has ended";
const HOUR: Duration = Duration::from_secs(60 * 60);
const MOMENT: Duration = Duration::from_millis(200);

#[test]
#[ignore = "slow"]
fn on_a_server_scripts_use_only_declared_keys_and_commands_have_fewer_than_3000_arguments() {
    let server = Server::start();
    check_commands(&server, &server.url());
}

#[test]
#[ignore = "slow"]
fn on_a_cluster_scripts_use_only_declared_keys_and_commands_have_fewer_than_3000_arguments() {
    let server = Server::with(&["--cluster-enabled", "yes"]);
    join(&[(&server, server.port())]);
    check_commands(&server, &server.cluster_url());
}

/// This covers the scripts and branches that the workload does not reach.
#[test]
fn no_script_builds_a_key_or_takes_one_from_its_arguments() {
    const KEYLESS: [&str; 5] = ["'TIME'", "'PUBLISH'", "'INFO'", "'SCAN'", "'CLUSTER'"];
    let is_built = |text: &str| text.contains("..") || text.starts_with("ARGV") || text.starts_with('\'');
    let mut checked = 0;
    for path in lua_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) {
        let source = fs::read_to_string(&path)
            .expect("a script")
            .replace("redis.pcall(", "redis.call(")
            .replace("=\n  ", "= ");
        let assignments =
            source.lines().filter_map(|line| line.trim().strip_prefix("local ")?.split_once(" = "));
        let variables = assignments.flat_map(|(names, values)| {
            let values = if values.starts_with("unpack(ARGV") {
                vec!["ARGV"; names.len()]
            } else {
                values.split(", ").collect()
            };
            names.split(", ").zip(values)
        });
        let built: Vec<_> = variables.filter(|(_, value)| is_built(value)).map(|(name, _)| name).collect();
        for call in source.split("redis.call(").skip(1) {
            let mut arguments = call.split([',', ')']).map(str::trim);
            let command = arguments.next().expect("a command");
            if command.starts_with('\'') && !KEYLESS.contains(&command) {
                let position = match command {
                    "'XINFO'" | "'XGROUP'" => 1,
                    "'XREADGROUP'" => 6,
                    _ => 0,
                };
                let key = arguments.nth(position).expect("a key");
                assert!(!is_built(key) && !built.contains(&key), "{}: {command} uses {key}", path.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 100, "only {checked} calls were found");
}

fn check_commands(server: &Server, url: &str) {
    let lines = server.monitor(4 * CAP);
    let lines: Vec<_> = thread::scope(|scope| {
        let reader = scope.spawn(|| lines.take_while(|line| !line.contains(END)).collect());
        run_workload(server, url);
        server.command(&["ECHO", END]);
        reader.join().expect("no panic")
    });
    let (mut admin, mut declared, mut scripts) = (server.admin(), BTreeSet::new(), BTreeSet::new());
    let mut script = "";
    for line in &lines {
        // `time [database client] "command" "argument" ...`, with the quotes in arguments escaped.
        let (client, command) = line.split_once("] \"").expect("a command");
        let command: Vec<_> = command[..command.len() - 1].split("\" \"").collect();
        assert!(command.len() < 3000, "{} arguments: {:?}", command.len(), &command[..2]);
        if command[0].starts_with("EVAL") {
            script = command[1];
            scripts.extend((command[0] == "EVAL").then_some(script));
            declared = command[3..][..command[2].parse().expect("a number")].iter().copied().collect();
        } else if client.ends_with(" lua")
            && let Reply::List(keys) = admin.command(&[&["COMMAND", "GETKEYS"], &command[..]].concat())
        {
            assert!(keys.iter().all(|key| declared.contains(key.text())), "{command:?} in {script}");
        }
    }
    assert!(scripts.len() >= 25, "the workload ran only {} scripts", scripts.len());
}

/// Uses every feature of the queue, with enough tasks and schedules to exceed the limit on arguments.
fn run_workload(server: &Server, url: &str) {
    // What format 1 and earlier leaders have left behind.
    server.command(&["XADD", "default:queue", "*", "payload", r#"{"task_name":"slow"}"#]);
    server.command(&["XGROUP", "CREATE", "default:queue", "shop", "0"]);
    server.command(&["HSET", "{taskrunner:shop:metrics}:7", "slow_sum", "1", "slow_count", "1"]);
    server.command(&["SADD", "{taskrunner:shop:metrics}:taken", "7"]);
    // In an id, the number after the space must not be mistaken for a count of attempts.
    let names: Vec<_> = (0..760).map(|number| format!("number {number}")).collect();
    let delayed: Vec<_> = names.iter().map(|name| format!(r#"{{"id":"{name}","task":"tick"}}"#)).collect();
    let mut add = vec!["ZADD", "taskrunner:shop:delayed_tasks", "2", "unreadable"];
    add.extend(delayed.iter().flat_map(|member| ["1", member]));
    server.command(&add);

    let succeed = |_: &Context, (): ()| Ok::<(), io::Error>(());
    let fail = |_: &Context, (): ()| Err(io::Error::other("as planned"));
    let mut builder = TaskRunner::builder(url, "shop")
        .call_limit(CAP)
        .measure_every(MOMENT)
        .on_measured(|_| ())
        .capacity(|_| 5)
        .task(Task::new("slow").reservation_timeout(MOMENT / 2), |context: &Context, (): ()| {
            context.sleep(MOMENT)
        })
        .task(Task::new("fails").unique(HOUR).retries(1).backoff(|_| HOUR), fail)
        .task(Task::new("tick").unique(HOUR), succeed)
        .periodic("tick", &(), Schedule::every(Duration::from_secs(1)));
    for name in &names {
        builder = builder.periodic("tick", &(), Schedule::every(365 * 24 * HOUR).name(name));
    }
    let runner = builder.start().expect("it starts");
    let client = runner.client();
    let wait_for = |expected| {
        eventually(CAP, || {
            // MONITOR slows the server down, so a poll can time out on a busy machine.
            let found = client.stats().map(|it| (it.length + it.delayed, it.failing, it.dead_letters));
            found.as_ref().is_ok_and(|found| *found == expected).then_some(()).ok_or(found)
        });
    };
    let id = client.dispatch("fails", &()).expect("a dispatch");
    client.dispatch_at("slow", &(), SystemTime::now()).expect("a dispatch");
    let later = client.dispatch_after("slow", &(), HOUR).expect("a dispatch");
    client.delayed(1).expect("a list");
    client.cancel_delayed(&later).expect("a cancellation");
    wait_for((0, 1, 1));
    client.failing(1).expect("a list");
    client.retry_now(None).expect("a retry");
    wait_for((0, 0, 2));
    client.requeue(&DeadLetterFilter::all().task("fails")).expect("a requeue");
    wait_for((0, 1, 1));
    client.cancel(&id).expect("a cancellation");
    // Listing this many schedules is slow, so wait on the record.
    let key = server.command(&["KEYS", "*:schedules:shop"]).list()[0].text().to_owned();
    wait_until(|| server.command(&["HEXISTS", &key, "last:tick"]).int() == 1);
    client.schedules().expect("a list");
    client.pause_schedule("tick").expect("a pause");
    eventually(CAP, || match server.command(&["EXISTS", "{taskrunner:shop:metrics}:7"]).int() {
        0 => Ok(()),
        _ => Err("the earlier leader's timings are left"),
    });
    runner.stop(CAP).expect("it stops");
}
