//! What other users of the machine can read about a running `taskrunner`.

use std::fs;

use harness::command_line::taskrunner;
use harness::server::free_port;
use harness::{Process, Server, wait_until};

const PASSWORD: &str = "kettle77";

/// A server, and its URL with a user that needs the password.
fn protected_server() -> (Server, String) {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "shop", "on", &format!(">{PASSWORD}"), "~*", "&*", "+@all"]);
    let url = server.url().replacen("://", &format!("://shop:{PASSWORD}@"), 1);
    (server, url)
}

#[track_caller]
fn assert_hidden(process: &Process) {
    let read = |file| fs::read_to_string(format!("/proc/{}/{file}", process.pid())).expect("it runs");
    assert!(!read("cmdline").contains(PASSWORD), "{}", read("cmdline"));
    assert_eq!(read("comm"), "taskrunner\n");
}

#[test]
fn no_subcommand_leaves_a_password_in_the_process_list() {
    let (_server, url) = protected_server();
    let (joined, address) = (format!("--redis={url}"), format!("127.0.0.1:{}", free_port()));
    for (arguments, started) in [
        (&["campaign", "--group", "a", "--redis", &url][..], "promoted"),
        (&["campaign", &joined, "--group", "b"], "promoted"),
        (&["dashboard", "--redis", &url, "--listen", &address], &address),
    ] {
        let process = Process::capture(&mut taskrunner(arguments));
        process.prints(started);
        assert_hidden(&process);
    }
}

#[test]
fn a_job_gets_its_own_secrets_but_not_ours_and_its_keeper_shows_neither() {
    let (_server, url) = protected_server();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let script = "env > env; cat /proc/$PPID/cmdline > keeper; echo \"$1\" > argument; exec sleep 600";
    let own = "postgres://shop:plum88@db";
    fs::write(dir.path().join("job.sh"), script).expect("a writable directory");
    fs::write(dir.path().join("crontab"), format!("@every 200ms exec sh job.sh {own}\n"))
        .expect("it is written");
    let read = |file| fs::read_to_string(dir.path().join(file)).unwrap_or_default();

    for arguments in [
        &["run", "--group", "a", "--redis", &url, "--", "sh", "job.sh", own][..],
        &["cron", "--group", "b", "--redis", &url, "crontab"],
    ] {
        fs::write(dir.path().join("argument"), "").expect("a writable directory");
        let process = Process::capture(taskrunner(arguments).current_dir(&dir).env("HOME", dir.path()));
        wait_until(|| read("argument").trim() == own);

        assert_hidden(&process);
        let (keeper, env) = (read("keeper"), read("env"));
        assert!(keeper.contains("keeper") && !keeper.contains(PASSWORD) && !keeper.contains(own), "{keeper}");
        let mut added = Vec::from_iter(env.lines().filter(|line| line.starts_with("TASKRUNNER_")));
        added.retain(|line| !["GROUP=", "TOKEN=", "DUE="].iter().any(|name| line.contains(name)));
        assert_eq!(added, [""; 0]);
        assert!(!env.contains(PASSWORD) && !env.contains("REDIS_URL="));
    }
}
