//! A deploy that replaces the working directory, or moves the link through which `taskrunner` has entered it.

use std::os::unix::fs::symlink;

use harness::command_line::taskrunner;

use super::*;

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

#[test]
fn a_replaced_directory_is_named_even_after_a_reload() {
    let scene = Scene::new();
    let root = scene.dir.path().canonicalize().expect("it exists");
    let install = |directory: &str| {
        fs::create_dir_all(root.join(directory)).expect("a writable directory");
        fs::write(root.join(directory).join("crontab"), "@every 1s echo hello\n").expect("it is written");
    };
    let start = |directory: &str, arguments: &str| {
        install(directory);
        let mut command = taskrunner(&Vec::from_iter(arguments.split(' ')));
        command.env("REDIS_URL", scene.server.url()).current_dir(root.join(directory));
        let machine = Process::capture(&mut command);
        machine.prints("hello");
        machine
    };
    let updated_in_place = start("same", "run --group a --every 1s -- echo hello");
    install("same");
    let cron = start("renamed", "cron --group b crontab");
    let command = start("deleted", "run --group c --every 1s -- echo hello");

    fs::rename(root.join("renamed"), root.join("old")).expect("a writable directory");
    install("renamed");
    cron.signal(Signal::HUP);
    fs::remove_dir_all(root.join("deleted")).expect("a writable directory");
    install("deleted");

    for (directory, machine) in [("renamed", cron), ("deleted", command)] {
        machine.prints(&format!("the directory {} was replaced", root.join(directory).display()));
    }
    assert!(!updated_in_place.printed().contains("replaced"), "{}", updated_in_place.printed());
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn a_directory_that_may_not_be_searched_is_named_only_if_it_was_replaced() {
    use std::os::unix::fs::PermissionsExt;

    let scene = Scene::new();
    let root = scene.dir.path();
    let start = |name: &str| {
        fs::create_dir(root.join(name)).expect("a writable directory");
        let mut command = Command::new("setpriv");
        // Root may search any directory.
        if rustix::process::geteuid().is_root() {
            command.args(["--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all"]);
        }
        command.args([env!("CARGO_BIN_EXE_taskrunner"), "run", "--group", name, "--ttl", "1h"]);
        command.args(["--", "sh", "-c", "chmod 0 .; echo hello; exec sleep 600"]);
        let machine =
            Process::capture(command.env("REDIS_URL", scene.server.url()).current_dir(root.join(name)));
        machine.prints("hello");
        machine
    };
    let (kept, replaced) = (start("kept"), start("deployed"));

    fs::remove_dir(root.join("deployed")).expect("it is empty");
    fs::create_dir(root.join("deployed")).expect("a writable directory");
    replaced.prints("was replaced");
    assert!(!kept.printed().contains("was replaced"), "{}", kept.printed());
    fs::set_permissions(root.join("kept"), fs::Permissions::from_mode(0o700)).expect("it is ours");
}
