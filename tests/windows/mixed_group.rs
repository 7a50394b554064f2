//! A Windows program under Wine, in one group with a Linux one.

#![allow(clippy::print_stderr, reason = "a test prints its measurement")]

use std::env;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{
    LONG, SAFE_TTL, builder, expect_listeners, follows, key_of, leads, long_lease, wait_for_renewal,
};
use harness::stalls::now_us;
use harness::tls::{Authority, TlsServer};
use harness::{BULK_CAP, CAP, Campaign, Process, Sentinels, Server, Stalls, eventually};
use taskrunner::runner::{Client, Task, TaskRunner};

/// The group of the README's first program.
const GROUP: &str = "invoices";
const LEADS: &str = "leads, token ";
const JOB_ENDED: &str = "the job has ended";

#[test]
fn a_stop_hands_over_in_each_direction() {
    let server = Server::start();
    // With a host name, the instance also waits for a look-up.
    let url = format!("redis://localhost:{}", server.port());
    hand_over_and_back(&server, &mut elector(&url, LONG));
}

#[test]
fn a_stop_hands_over_in_each_direction_over_tls() {
    let authority = Authority::new();
    let tls = TlsServer::start(&authority, &[]);
    hand_over_and_back(&tls.server, elector(&tls.url(), LONG).env("CA_FILE", authority.file()));
}

#[test]
fn a_certificate_that_the_system_does_not_trust_is_a_permanent_error() {
    let authority = Authority::new();
    let tls = TlsServer::start(&authority, &[]);
    // These would replace the system's store.
    let windows =
        Process::capture(elector(&tls.url(), LONG).env_remove("SSL_CERT_FILE").env_remove("SSL_CERT_DIR"));
    windows.prints("Permanent error: ");
    windows.prints("certificate");
    assert!(!windows.stdout().contains(LEADS));
}

#[test]
fn the_readmes_first_program_takes_over_after_a_kill_and_is_replaced_after_its_own() {
    let server = Server::start();
    let mut first = Campaign::start(GROUP, &server.url(), &[]);
    let first_token = first.wait_event(0, "promoted", CAP).number("token");
    let mut windows = Process::capture(&mut wine("election.exe", &server.url()));
    expect_listeners(&mut server.admin(), &key_of(GROUP), 2);
    assert!(!windows.stdout().contains(LEADS));

    first.kill9();
    let token = wait_for_number(&windows, LEADS);
    assert!(token > first_token);
    windows.prints("sending the invoices that are due");
    let last = builder(&server.url(), GROUP).start().expect("good options");
    wait_for_renewal(&mut server.admin(), last.key());
    assert!(!last.is_leader());

    windows.kill();
    assert!(leads(&last).token() > token);
}

#[test]
fn the_readmes_task_program_sends_a_mail_now_and_one_later() {
    let server = Server::start();
    let windows = Process::capture(&mut wine("tasks.exe", &server.url()));
    windows.prints("mail to ada@example.com");
    windows.prints("mail to grace@example.com");
}

#[test]
fn a_refused_connection_is_a_transient_error_and_is_retried() {
    let mut server = Server::start();
    server.kill();
    let windows = Process::capture(&mut elector(&server.url(), SAFE_TTL));
    windows.prints("Transient error: ");
    windows.prints(&format!("connecting to {} was refused", server.address()));

    server.restart();
    windows.prints(LEADS);
    assert!(!windows.stdout().contains("Permanent"));
}

#[test]
fn a_frozen_server_ends_the_term() {
    let server = Server::start();
    let windows = Process::capture(&mut elector(&server.url(), SAFE_TTL));
    windows.prints(LEADS);
    server.freeze();
    windows.prints(JOB_ENDED);
    windows.prints("took longer than");
}

#[test]
fn a_stop_keeps_its_bound_while_the_server_is_frozen() {
    // Two call limits, since the job ends at once, and a little for the threads to end.
    const BOUND: Duration = Duration::from_millis(2 * 2000 + 250);
    let server = Server::start();
    let mut windows = Process::capture(&mut elector(&server.url(), LONG));
    windows.prints(LEADS);
    expect_listeners(&mut server.admin(), &key_of(GROUP), 1);
    server.freeze();

    let stalls = Stalls::watch();
    let from_us = now_us();
    windows.finish();
    let took = Duration::from_millis(wait_for_number(&windows, "milliseconds to stop: "));
    eprintln!("stop() took {took:?}");
    assert!(took <= BOUND + stalls.since(from_us));
    windows.prints("stopped: Err(");
}

#[test]
fn a_subscription_leaves_a_frozen_primary_that_the_sentinels_have_replaced() {
    let mut sentinels = Sentinels::start();
    let old = sentinels.master();
    let windows = Process::capture(&mut elector(&sentinels.url(), LONG));
    windows.prints(LEADS);
    expect_listeners(&mut sentinels.server(old).admin(), &key_of(GROUP), 1);

    sentinels.freeze(old);
    let new = eventually(CAP, || Some(sentinels.master()).filter(|new| *new != old).ok_or("no failover"));
    expect_listeners(&mut sentinels.server(new).admin(), &key_of(GROUP), 1);
}

#[test]
fn each_of_ten_thousand_tasks_runs_once() {
    const TASKS: u64 = 10_000;
    const RAN: &str = "ran task ";
    let server = Server::start();
    let task = Task::<u64>::new("count");

    // Linux dispatches the first half, and Windows begins alone.
    let client = Client::builder(server.url(), GROUP).connect().expect("the server answers");
    assert!(task.dispatch_many(&client, 0..TASKS / 2).iter().all(Result::is_ok));
    let mut windows = Process::capture(&mut instance("instance::work", &server.url()));
    windows.prints(RAN);

    let (ran, ran_on_linux) = unbounded();
    let linux = TaskRunner::builder(server.url(), GROUP).task(&task, move |_, number: u64| ran.send(number));
    let linux = linux.start().expect("the server answers");
    for number in TASKS / 2..TASKS {
        writeln!(windows.stdin(), "{number}").expect("it reads its input");
    }
    eventually(BULK_CAP, || match (numbers(&windows, RAN).len() + ran_on_linux.len()) as u64 {
        TASKS.. => Ok(()),
        fewer => Err(fewer),
    });
    windows.finish();
    linux.stop(CAP).expect("a clean stop");

    let mut all = Vec::from_iter(ran_on_linux.try_iter());
    eprintln!("{} of {TASKS} tasks ran on Linux", all.len());
    assert!(all.iter().any(|number| *number >= TASKS / 2), "Linux ran no task that Windows dispatched");
    all.extend(numbers(&windows, RAN));
    all.sort_unstable();
    assert!(all.into_iter().eq(0..TASKS), "a task was lost or repeated");
}

/// The leases outlast the test, so only a release notification can cause these handovers.
fn hand_over_and_back(server: &Server, command: &mut Command) {
    let start_on_linux = || long_lease(&server.url(), GROUP).start().expect("good options");
    let first = start_on_linux();
    let first_token = leads(&first).token();
    let mut windows = Process::capture(command);
    expect_listeners(&mut server.admin(), first.key(), 2);
    assert!(!windows.stdout().contains(LEADS));

    first.stop().expect("a clean stop");
    let token = wait_for_number(&windows, LEADS);
    assert!(token > first_token);
    let last = start_on_linux();
    follows(&last);

    windows.close_stdin();
    assert!(leads(&last).token() > token);
    assert!(windows.stdout().contains(JOB_ENDED), "the job outlasted its lease");
    windows.finish();
    windows.prints("stopped: Ok(())");
}

fn wine(program: &str, url: &str) -> Command {
    let folder = env::var_os("WINDOWS_PROGRAMS").expect("run `tests/soak.sh windows`");
    let mut command = Command::new("wine");
    command.arg(Path::new(&folder).join(program)).env("REDIS_URL", url).stdin(Stdio::piped());
    command
}

fn instance(entry_point: &str, url: &str) -> Command {
    let mut command = wine("tests.exe", url);
    command.args(["--exact", entry_point, "--ignored", "--nocapture"]).env("GROUP", GROUP);
    command
}

fn elector(url: &str, ttl: Duration) -> Command {
    let mut command = instance("instance::elect", url);
    command.env("TTL_SECONDS", ttl.as_secs().to_string());
    command
}

/// The numbers that the program has printed after this label, in complete lines.
fn numbers(program: &Process, label: &str) -> Vec<u64> {
    let number = |line: &str| line.strip_suffix('\n')?.split_once(label)?.1.parse().ok();
    program.stdout().split_inclusive('\n').filter_map(number).collect()
}

#[track_caller]
fn wait_for_number(program: &Process, label: &str) -> u64 {
    eventually(CAP, || numbers(program, label).pop().ok_or(("it has not printed", label)))
}
