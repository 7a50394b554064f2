//! A deploy that moves the link through which `taskrunner` has entered its directory.

use std::os::unix::fs::symlink;

use super::*;
use crate::support::command_line::taskrunner;

#[test]
fn a_moved_link_is_named_and_one_that_is_only_written_again_is_not() {
    let scene = Scene::new();
    let root = scene.dir.path().canonicalize().expect("it exists");
    let point = |link: &str, release: &str| {
        fs::create_dir_all(root.join(release)).expect("a writable directory");
        symlink(release, root.join("next")).expect("a writable directory");
        fs::rename(root.join("next"), root.join(link)).expect("a writable directory");
    };
    // Only a shell passes the link on in `PWD`.
    let start = |link: &str, pwd: &str, arguments: &str| {
        point(link, "old");
        let mut command = taskrunner(&Vec::from_iter(arguments.split(' ')));
        command.env("REDIS_URL", scene.server.url()).env("PWD", root.join(pwd));
        let machine = Process::capture(command.current_dir(root.join(link)));
        machine.prints("hello");
        machine
    };
    fs::write(root.join("crontab"), "@every 1s echo hello\n").expect("a writable directory");
    let unmoved = start("same", "same", "run --group a --every 1s -- echo hello");
    point("same", "old");
    fs::write(root.join("slow"), "echo hello; exec sleep 600").expect("a writable directory");
    let by_cron = start("nightly", "nightly", "run --group e --once-per 1d -- sh ../slow");
    point("nightly", "new");
    let moved = [
        ("live", start("live", "live", "run --group b --every 1s -- echo hello")),
        ("current", start("current", "", "run --group c --restart -- echo hello")),
        ("current", start("current", "", "cron --group d ../crontab")),
    ];

    point("live", "new");
    point("current", "new");
    for (link, machine) in &moved {
        machine.prints(&format!("the link {} now leads to another directory", root.join(link).display()));
    }
    for machine in [unmoved, by_cron] {
        assert!(!machine.printed().contains("the link"), "{}", machine.printed());
    }
}
