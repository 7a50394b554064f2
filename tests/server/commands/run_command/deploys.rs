//! A deploy that replaces the working directory, or moves the link through which `taskrunner` has entered it.

use std::os::unix::fs::symlink;
use std::path::Path;

use harness::command_line::taskrunner;

use super::*;

/// Starts a machine whose runs print the file `name` of their directory.
fn start(scene: &Scene, arguments: &str, directory: &Path, pwd: &Path) -> Process {
    let mut command = taskrunner(&Vec::from_iter(arguments.split(' ')));
    command.env("REDIS_URL", scene.server.url()).env("PWD", pwd).current_dir(directory);
    let machine = Process::capture(&mut command);
    machine.prints("in the old one");
    machine
}

fn install(directory: &Path, age: &str) {
    fs::create_dir(directory).expect("a writable directory");
    fs::write(directory.join("name"), format!("in the {age} one\n")).expect("a writable directory");
}

#[test]
fn each_run_follows_the_link_through_which_taskrunner_was_started() {
    let scene = Scene::new();
    let root = scene.dir.path().canonicalize().expect("it exists");
    let deploy = |release: &str| {
        install(&root.join(release), release);
        for link in ["live", "current"] {
            symlink(release, root.join("next")).expect("a writable directory");
            fs::rename(root.join("next"), root.join(link)).expect("a writable directory");
        }
    };
    deploy("old");
    fs::write(root.join("crontab"), "@every 300ms cat name\n").expect("a writable directory");
    let (old, live) = (root.join("old"), root.join("live"));
    // Only a shell passes the link on in `PWD`.
    let following = [
        start(&scene, "run --group a --every 300ms -- cat name", &old, &live),
        start(&scene, "run --group b --restart -- cat name", &old, &root),
        start(&scene, "cron --group c ../crontab", &old, &root),
    ];
    let staying = start(&scene, "run --group d --every 300ms -- cat name", &old, &old);

    deploy("new");
    let runs = || staying.stdout().lines().count();
    let runs_before = runs();
    for machine in following {
        machine.prints("in the new one");
    }
    // One run may have begun before the deploy.
    wait_until(|| runs() >= runs_before + 2);
    assert!(!staying.stdout().contains("new"), "{}", staying.stdout());
}

#[test]
fn the_next_run_starts_in_a_directory_that_has_replaced_the_old_one() {
    let scene = Scene::new();
    let [app, next, old] = ["app", "next", "old"].map(|name| scene.dir.path().join(name));
    install(&app, "old");
    install(&next, "new");
    let machine = start(&scene, "run --group a --every 300ms -- cat name", &app, scene.dir.path());

    fs::rename(&app, old).expect("a writable directory");
    fs::rename(next, &app).expect("a writable directory");
    machine.prints("in the new one");
}
