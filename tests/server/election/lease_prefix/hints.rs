//! What the command line suggests for a group under a prefix.

use std::fs;
use std::process::Command;

use harness::command_line::taskrunner;
use harness::dashboard::Dashboard;
use harness::electors::leads;
use harness::{CAP, Process, Server, eventually, run};
use taskrunner::election::Elector;

use super::{instance, open, start};

fn command(server: &Server, line: &str) -> Command {
    let mut command = taskrunner(&Vec::from_iter(line.split(' ')));
    command.args(["--redis", &server.url()]);
    command
}

/// The exit status and both outputs.
fn answer(server: &Server, line: &str) -> (i32, String) {
    let output = run(&mut command(server, line));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("it exits"), text)
}

#[test]
fn a_command_hints_at_the_flag_only_if_it_lacks_it_and_finds_no_group() {
    const HINT: &str = "pass --lease-prefix";
    let server = Server::with(&["--appendonly", "yes", "--appendfsync", "no"]);
    let elector = start(instance(&open(&server.url(), "app:"), "leader"));
    leads(&elector);
    let lines = [
        ("problems", 0),
        ("problems --group leader", 3),
        ("resign --group leader", 0),
        ("resign --group leader --to web-2", 2),
        ("status --group leader", 0),
        ("history --group leader", 0),
        ("shards --group leader", 0),
        ("job pause --group leader", 2),
        ("forget --group leader", 1),
    ];
    for (line, expected) in lines {
        let (status, text) = answer(&server, line);
        assert!(status == expected && text.contains(HINT), "{line}: {status} {text}");
        let (_, text) = answer(&server, &format!("{line} --lease-prefix other:"));
        assert!(!text.contains(HINT), "{line}: {text}");
    }
    Dashboard::start(&server.url(), None, &[]).shows("/", &["--lease-prefix"]);

    // This leaves a group without a prefix, which nobody leads.
    leads(&start(Elector::builder(server.url(), "leader")));
    for (line, _) in lines {
        let (_, text) = answer(&server, line);
        assert!(!text.contains(HINT), "{line}: {text}");
    }
}

#[test]
fn the_command_in_the_status_of_a_crontab_works() {
    let server = Server::start();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, "# taskrunner: name=tick\n@yearly true\n").expect("it is writable");
    let _cron = Process::capture(command(&server, "cron --group jobs --lease-prefix app:").arg(file.path()));

    let note = eventually(CAP, || {
        let (_, text) = answer(&server, "status --group jobs --lease-prefix app:");
        let note = text.split_once("is a crontab; `taskrunner ").map(|(_, rest)| rest.to_owned());
        note.ok_or(text)
    });
    let (line, _) = note.split_once('`').expect("a command");
    eventually(CAP, || {
        let (status, text) = answer(&server, line);
        assert_eq!(status, 0, "{line}: {text}");
        text.contains("tick").then_some(()).ok_or(text)
    });
}
