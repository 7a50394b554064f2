//! The command line, as far as it needs no server.

mod manual;
mod run;

use std::process::{Command, Output};

use harness::command_line::{self, queue_fails, refused};
use harness::{CAP, Campaign, run};

use crate::typed_input::nowhere;

/// The program, kept away from the default Redis in case it accepts what it should reject.
fn taskrunner(args: &[&str]) -> Command {
    let mut command = command_line::taskrunner(args);
    command.env("REDIS_URL", nowhere());
    command
}

/// The arguments of a candidate, followed by these.
fn campaign<'a>(more: &[&'a str]) -> Vec<&'a str> {
    ["campaign", "--group", "example"].iter().chain(more).copied().collect()
}

#[test]
fn a_bad_option_is_refused_with_the_numbers_and_the_rule() {
    let longest = "101days 1ms";
    let cases: &[(&[&str], &[&str])] = &[
        (&["--ttl", "0s"], &["ttl (0ns)", "100ms"]),
        (&["--ttl", "99ms"], &["ttl (99ms)", "100ms"]),
        (&["--ttl", "99999us"], &["ttl (99.999ms)", "100ms"]),
        (&["--ttl", "1day 1ms"], &["ttl (86400.001s)", "one day"]),
        (&["--ttl", longest], &["ttl (", "one day"]),
        (&["--ttl", "500000000000years"], &["ttl", "one day"]),
        (&["--ttl", "99999999999999999999s"], &["--ttl"]),
        (&["--ttl", "99999999999999999years"], &["--ttl"]),
        (&["--ttl", "5"], &["--ttl", "'5'"]),
        (&["--ttl", "soon"], &["--ttl", "'soon'"]),
        (&["--ttl", ""], &["--ttl"]),
        (&["--ttl=-1s"], &["--ttl", "'-1s'"]),
        (&["--wait", "0s"], &["wait (0ns)", "10ms"]),
        (&["--wait", "9999us"], &["wait (9.999ms)", "10ms"]),
        (&["--wait", "99999999999999999999s"], &["--wait"]),
        // The safety margin is a twentieth of the ttl, so a fifth is left for the jitter.
        (
            &["--ttl", "1s", "--jitter", "201ms"],
            &["jitter (201ms)", "safety margin (50ms)", "250ms", "ttl (1s)"],
        ),
        (&["--jitter", "1000years"], &["jitter (", "ttl (5s)"]),
        (&["--ttl", "1s", "--strict", "2", "--longest-ttl", "999ms"], &["longest ttl (999ms)", "ttl (1s)"]),
        (&["--strict", "1001"], &["replicas (1001)", "1000"]),
        (&["--strict=-1"], &["--strict", "-1"]),
        (&["--longest-ttl", "9s"], &["--strict"]),
        (&["--ttl", "1s", "--safety-margin", "19ms"], &["safety margin (19ms)", "20ms", "ttl (1s)"]),
        (&["--ttl", "1s", "--safety-margin", "251ms"], &["safety margin (251ms)", "250ms", "ttl (1s)"]),
        (&["--ttl", "1s", "--safety-margin", "250ms"], &["jitter (5ms)", "safety margin (250ms)", "250ms"]),
        (&["--safety-margin", "0s"], &["safety margin (0ns)", "100ms", "ttl (5s)"]),
        (&["--safety-margin", "1000years"], &["safety margin (", "ttl (5s)"]),
        (&["--on-renew-error", "panic"], &["--on-renew-error", "demote", "retry"]),
        (&["--format", "yaml"], &["--format", "text", "json"]),
        (&["--sample", "0s"], &["--sample"]),
        (&["--name", ""], &["--name", "empty"]),
        (&["--name", "two\nlines"], &["--name", "control"]),
        (&["--group"], &["--group"]),
        (&["--colour"], &["--colour"]),
        (&["more"], &["position 4"]),
    ];
    for (args, parts) in cases {
        let line = refused(taskrunner(&campaign(args)));
        for part in *parts {
            assert!(line.contains(part), "{args:?}: {line:?} lacks {part:?}");
        }
    }
}

#[test]
fn an_instances_name_is_not_longer_than_256_bytes() {
    let line = refused(taskrunner(&campaign(&["--name", &"n".repeat(257)])));
    assert!(line.contains("257") && line.contains("256"), "{line}");
}

#[test]
fn a_group_must_be_named() {
    assert!(refused(taskrunner(&["campaign"])).contains("--group"));
    assert!(refused(taskrunner(&["campaign", "--group", ""])).contains("empty"));
}

#[test]
fn a_bad_url_is_refused_and_its_password_not_shown() {
    for (url, part) in [
        ("", "empty"),
        ("hunter2@host", "no scheme"),
        ("http://u:hunter2@host", "scheme"),
        ("rediss://u:hunter2@", "no host"),
        ("redis-cluster://u:hunter2@host/1", "names a database"),
        ("redis+cluster://u:hunter2@one,", "no host"),
        ("redis://u:hunter2@one:1,two:2", "several hosts"),
        ("redis+sentinel://u:hunter2@host", "name the primary"),
        ("redis://u:hunter2@", "no host"),
        ("redis://u:hunter2@host:port", "cannot be parsed"),
        ("redis://u:hunter2@host:70000", "cannot be parsed"),
        ("redis://u:hun/hunter2@host", "cannot be parsed"),
        ("redis://u:hunter2@host/-1", "negative"),
        ("redis://u:hunter2@host/99999999999999999999", "database"),
        ("unix:///?pass=hunter2", "no socket path"),
        ("unix://run/redis.sock?pass=hunter2", "three slashes"),
    ] {
        let line = refused(taskrunner(&campaign(&["--redis", url])));
        assert!(line.contains(part), "{url}: {line:?} lacks {part:?}");
        if !url.is_empty() {
            let mut by_variable = taskrunner(&campaign(&[]));
            by_variable.env("REDIS_URL", url);
            let line = refused(by_variable);
            assert!(line.contains(part), "REDIS_URL={url}: {line:?} lacks {part:?}");
        }
    }
    // A URL in the wrong place is shown like any bad argument, but without its password.
    refused(taskrunner(&campaign(&["redis://u:hunter2@host"])));
    refused(taskrunner(&campaign(&["--ttl", "redis://u:hunter2@host"])));
    refused(taskrunner(&["redis://u:hunter2@host"]));
}

#[test]
fn help_and_version_are_no_errors() {
    for (args, part) in [
        (&["--help"][..], "campaign"),
        (&["campaign", "--help"], "--on-renew-error"),
        (&["status", "--help"], "--format"),
        (&["demo", "--help"], "no server"),
        (&["--version"], env!("CARGO_PKG_VERSION")),
    ] {
        let output: Output = run(&mut taskrunner(args));
        assert_eq!(output.status.code(), Some(0), "{args:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(part), "{args:?}: {output:?}");
        assert!(output.stderr.is_empty(), "{args:?}: {output:?}");
    }
    // Without any argument the program fails and prints its usage.
    let output = run(&mut taskrunner(&[]));
    assert_eq!((output.status.code(), output.stdout.is_empty()), (Some(2), true), "{output:?}");
}

#[test]
fn status_refuses_bad_arguments_before_it_asks() {
    let ask = |args: &[&str]| refused(taskrunner(&[&["status"], args].concat()));
    assert!(ask(&[]).contains("--group"));
    assert!(ask(&["--group", ""]).contains("empty"));
    assert!(ask(&["--group", "example", "--redis", "http://u:hunter2@host"]).contains("scheme"));
    assert!(ask(&["--group", "example", "--format", "yaml"]).contains("text, json"));
    assert!(refused(taskrunner(&["demo", "--group", "example"])).contains("--group"));
}

#[test]
fn the_first_line_is_started_with_the_id_and_the_groups_key() {
    let named = Campaign::start("example", &nowhere(), &["--name", "web-1", "--wait", "584554531years"]);
    let unnamed = Campaign::start("grüße", &nowhere(), &[]);
    for (candidate, name, key) in [
        (&named, "web-1/", "taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P"),
        (&unnamed, "", "taskrunner:leader:ZVLMWCWEK2IHGGX62577MZSV37PYK5W2"),
    ] {
        let first = candidate.wait_for(|_| true, CAP);
        assert_eq!((first.event(), first.text("key")), ("started", key));
        let random = first.text("id").strip_prefix(name).expect("the name stands first");
        // 16 bytes in base32, padded like the ids of the Go implementation.
        let digits = random.strip_suffix("======").expect("padding");
        assert!(
            digits.len() == 26 && digits.bytes().all(|it| matches!(it, b'A'..=b'Z' | b'2'..=b'7')),
            "{random}"
        );
        // A server that does not answer is reported by an event; the candidate has started anyway.
        let error = candidate.wait_for(|line| line.is("error"), CAP);
        assert_eq!((error.text("operation"), error.text("kind")), ("connect", "transient"));
    }
}

#[test]
fn bad_arguments_are_refused_before_anybody_is_asked() {
    let nowhere = &nowhere();
    for (command, part) in [
        (&["stats"][..], "--group"),
        (&["stats", "--group", ""], "group"),
        (&["stats", "--group", "g", "--prefix", ""], "prefix"),
        (&["stats", "--group", "g", "--queue", ""], "queue"),
        (&["stats", "--group", "g\tg"], "control character"),
        (&["dead", "list", "--group", "g", "--queue", "q\nq"], "control character"),
        (&["stats", "--group", "g", "--limit", "3"], "--limit"),
        (&["delayed", "--group", "g", "--limit=-1"], "--limit"),
        (&["dead", "list", "--group", "g", "--format", "yaml"], "text, json"),
        (&["dead", "requeue", "--group", "g"], "--task, --newer-than, --older-than, or --all"),
        (&["dead", "delete", "--group", "g", "--dry-run"], "--task, --newer-than, --older-than, or --all"),
        (&["dead", "delete", "--group", "g", "--all", "--task", "mail"], "--all"),
        (&["dead", "requeue", "--group", "g", "mail"], "queue dead list"),
        (&["length", "--group", "g"], "length"),
    ] {
        let said = queue_fails(nowhere, command, 2);
        assert!(said.contains(part), "{command:?}: {said}");
    }
    let said = queue_fails("redis://:secret@/1/2/3", &["stats", "--group", "g"], 2);
    assert!(!said.contains("secret"), "{said}");
}

#[test]
fn the_help_says_what_each_is_for() {
    for command in
        [&["queue", "--help"][..], &["queue", "stats", "--help"], &["queue", "dead", "list", "--help"]]
    {
        let output = run(Command::new(env!("CARGO_BIN_EXE_taskrunner")).args(command));
        let help = String::from_utf8(output.stdout).expect("UTF-8");
        assert!(output.status.success() && help.contains("queue"), "{help}");
    }
}

#[test]
fn help_for_a_reader_that_has_gone_is_no_error() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = taskrunner(&["queue", "dead", "requeue", "--help"]);
    assert!(harness::Process::spawn(command.stdout(writer)).wait().success());
}
