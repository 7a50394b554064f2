//! How long the commands of the program take.

use std::io::Read;
use std::net::{Ipv4Addr, TcpListener};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use harness::command_line::{fails, taskrunner};
use harness::stalls::now_us;
use harness::{CAP, Process, Server, Stalls, eventually, run};

/// The call limit of `status`.
const CALL_LIMIT: Duration = Duration::from_secs(2);

#[test]
fn status_gives_up_on_a_frozen_server_after_its_call_limit() {
    let server = Server::start();
    server.freeze();
    let (stalls, from_us) = (Stalls::watch(), now_us());
    fails(taskrunner(&["status", "--group", "example", "--redis", &server.url()]), 1);
    let took = Duration::from_micros(now_us() - from_us);
    assert!((CALL_LIMIT..CALL_LIMIT * 3 / 2 + stalls.since(from_us)).contains(&took), "{took:?}");
}

/// When a stopped process resumes, Linux starts the remaining timeout of `ppoll` again.
#[test]
fn a_call_in_which_the_process_was_stopped_has_its_limit_all_the_same() {
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    silent.set_nonblocking(true).expect("a socket");
    let url = format!("redis://{}/?ephemeral=true", silent.local_addr().expect("it is bound"));
    let mut command = taskrunner(&["status", "--group", "example", "--redis", &url]);
    let mut asking = Process::spawn(command.stderr(Stdio::null()));
    let (mut connection, _) = eventually(CAP, || silent.accept());
    connection.set_nonblocking(false).expect("a socket");
    connection.set_read_timeout(Some(CAP)).expect("a socket");
    // The process has sent its request, and waits for the answer from now on.
    assert_ne!(connection.read(&mut [0; 16]).expect("it asks"), 0);
    let stalls = Stalls::watch();
    asking.freeze();
    thread::sleep(CALL_LIMIT);
    asking.thaw();
    let (from, from_us) = (Instant::now(), now_us());
    assert_eq!(asking.wait().code(), Some(1));
    assert!(from.elapsed() < CALL_LIMIT / 2 + stalls.since(from_us), "{:?} after its limit", from.elapsed());
}

#[test]
fn the_demo_takes_about_ten_seconds_and_a_release_is_faster_than_a_crash() {
    let (stalls, from_us) = (Stalls::watch(), now_us());
    let output = run(&mut taskrunner(&["demo"]));
    let (took, stalled) = (Duration::from_micros(now_us() - from_us), stalls.since(from_us));
    assert!((Duration::from_secs(7)..Duration::from_secs(20) + stalled).contains(&took), "{took:?}");
    let all = String::from_utf8(output.stdout).expect("text");
    let times: Vec<f64> =
        all.lines().filter_map(|line| line.split_once(" s  ")?.0.trim().parse().ok()).collect();
    let [_, crash, second, stop, third, _] = times[..] else { panic!("{all}") };
    // The lease of the crashed leader had more than a second left. Without the release notification, the next attempt
    // after the stop would come a second later, when the follower expected the lease to end.
    assert!(second - crash > 1.0 - stalled.as_secs_f64(), "{all}");
    assert!(third - stop < 0.75 + stalled.as_secs_f64(), "{all}");
}

#[test]
fn a_command_that_is_cut_off_has_time_to_end_by_itself() {
    let server = Server::start();
    let script = "trap 'echo ended; exit 0' TERM; echo leads; sleep 60 & wait";
    let args = ["run", "--group", "job", "--redis", &server.url(), "--ttl", "5s", "--", "sh", "-c", script];
    let mut job = Process::capture(&mut taskrunner(&args));
    eventually(CAP, || job.stdout().find("leads").ok_or("it has not begun"));
    server.freeze();
    assert_eq!((job.exit_code(), job.stdout().as_str()), (76, "leads\nended\n"));
}
