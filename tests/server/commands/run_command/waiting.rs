//! Instances that wait for the lease, and faults that begin meanwhile.

use std::net::TcpListener;

use super::*;

#[test]
fn a_waiter_names_the_leader_and_exits_on_a_stop_signal() {
    let scene = Scene::new();
    let leader = Process::capture(
        scene.command(&["--once-per", "1h", "--ttl", "1d", "--", "sh", "-c", SERVE]).env("RUST_LOG", "info"),
    );
    leader.prints("promoted");
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let waiters =
        [(&["--once-per", "1h"][..], Signal::TERM), (&["--every", "1s"], Signal::TERM), (&[], Signal::INT)];
    for (waiter, signal) in waiters.map(|(options, signal)| (scene.start(options, "exit 7"), signal)) {
        waiter.prints(&format!("waiting for {host}/"));
        waiter.signal(signal);
        assert_eq!(end(waiter).0, 128 + signal.as_raw());
    }
}

#[test]
#[ignore = "slow"]
fn an_outage_during_the_wait_is_reported_and_not_blamed_on_the_old_leader() {
    let mut scene = Scene::new();
    let leader = scene.start(&["--ttl", "1h"], SERVE);
    scene.wait_for("leads");
    let patient = scene.start(&["--wait", "100ms"], "exit 7");
    let limited = scene.start(&["--try-for", "8s", "--wait", "1h"], "exit 7");
    limited.prints("waiting for");
    drop(leader);
    scene.server.kill();
    assert_eq!(end(limited).0, 69);
    patient.prints("warning");
    scene.server.restart();
    assert_eq!(end(patient).0, 7);
}

#[test]
fn a_permission_that_is_revoked_during_the_wait_ends_it() {
    let scene = Scene::new();
    let _leader = scene.start(&["--ttl", "1h"], SERVE);
    scene.wait_for("leads");
    let waiter = scene.start(&["--wait", "100ms"], "exit 7");
    waiter.prints("waiting for");
    scene.server.command(&["ACL", "SETUSER", "default", "-@scripting"]);
    ends_with(waiter, 69, "NOPERM");
}

#[test]
fn a_wait_that_strict_mode_imposes_is_explained() {
    let scene = Scene::new();
    scene.start(&["--strict", "0", "--ttl", "1h", "--try"], "exit 7").prints("strict mode withholds");
}

#[test]
fn the_wait_of_once_per_for_redis_is_bounded_and_can_be_interrupted() {
    let mut scene = Scene::new();
    scene.server.kill();
    assert_eq!(end(scene.start(&["--once-per", "1s"], "exit 7")).0, 69);

    let mute = TcpListener::bind("127.0.0.1:0").expect("a free port");
    mute.set_nonblocking(true).expect("a socket");
    let url = format!("redis://{}?ephemeral=true", mute.local_addr().expect("it is bound"));
    let run = scene.start(&["--once-per", "1d", "--redis", &url], "exit 7");
    let _connection = eventually(CAP, || mute.accept());
    run.signal(Signal::HUP);
    run.signal(Signal::TERM);
    assert_eq!(end(run).0, 128 + 15);
}

#[test]
fn with_try_a_machine_does_not_wait_again_after_resigning() {
    let scene = Scene::new();
    let run = scene.start(&["--try", "--ttl", "1m"], SERVE);
    scene.wait_for("leads");
    scene.resign();
    ends_with(run, 76, "asked to resign");
    assert_eq!(scene.last_outcome(), Some(RunOutcome::Interrupted));
}

#[test]
fn with_restart_a_standby_waits_out_a_refusal_unless_it_is_of_the_first_login() {
    let scene = Scene::new();
    let url = scene.server.url().replace("//", "//app:secret@");
    let start = || scene.start(&["--restart", "--wait", "100ms", "--redis", &url], "echo standby >> $OUT");
    ends_with(start(), 69, "WRONGPASS");

    let create_user =
        || scene.server.command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"]);
    create_user();
    let lease = key_of(&scene.group);
    scene.server.command(&["SET", &lease, "another", "EX", "3600"]);
    let standby = start();
    standby.prints("waiting for");

    // This is what a restart of Redis does to an unsaved user.
    scene.server.command(&["ACL", "DELUSER", "app"]);
    standby.prints("WRONGPASS");
    create_user();
    scene.server.command(&["DEL", &lease]);
    scene.wait_for("standby");
}

#[test]
#[ignore = "slow"]
fn a_strict_standby_waits_out_a_refusal_of_its_second_attempt() {
    let scene = Scene::new();
    // A subscription would cause a second attempt at once.
    scene.server.command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all", "-subscribe"]);
    let url = scene.server.url().replace("//", "//app:secret@");
    let standby =
        scene.start(&["--restart", "--strict", "0", "--ttl", "1h", "--wait", "3s", "--redis", &url], "true");
    standby.prints("strict mode withholds");
    scene.server.command(&["ACL", "DELUSER", "app"]);
    standby.prints("if that lasts a minute, it exits with status 69");
}
