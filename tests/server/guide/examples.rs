//! The programs of the README and the guide run, and the docs show them verbatim.

#[path = "../../../src/guide/examples"]
pub(crate) mod programs {
    pub(super) mod autoscale;
    pub(super) mod billing;
    pub(super) mod bulk;
    pub(super) mod callbacks;
    pub(super) mod cancellation;
    pub(super) mod channels;
    pub(crate) mod consumer;
    pub(crate) mod echo;
    pub(super) mod election;
    pub(super) mod events;
    pub(super) mod fenced_writes;
    pub(super) mod hooks;
    pub(super) mod inspecting;
    pub(super) mod periodic;
    pub(super) mod probe;
    pub(super) mod queues;
    pub(super) mod relay;
    pub(super) mod retries;
    pub(super) mod select;
    pub(crate) mod stored_schedules;
    pub(super) mod tasks;
    pub(super) mod tasks_in_full;
    pub(super) mod webhooks;
}

use std::env;
use std::error::Error;
use std::fs;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::UNIX_EPOCH;

use harness::electors::{expect_listeners, holder, key_of, leads, long_lease};
use harness::{CAP, Process, Proxy, Server, eventually, test_command, wait_until};
use rustix::process::Signal;
use taskrunner::runner::Client;

/// Names the program that a process of this binary must run.
const VARIABLE: &str = "TASKRUNNER_TEST_EXAMPLE";
/// That process runs this test, which calls [`run_program`] when it finds the variable.
const TEST: &str = "guide::examples::each_program_appears_verbatim_in_the_readme_or_the_guide";

/// Starts a program in a process of its own.
pub(crate) fn start(name: &str, url: &str) -> Process {
    Process::capture(&mut command_of(name, url))
}

pub(super) fn command_of(name: &str, url: &str) -> Command {
    let mut command = test_command(TEST);
    command.env("REDIS_URL", url).env(VARIABLE, name).stdin(Stdio::null());
    command
}

/// Waits for a program to end successfully, and returns what it has printed.
#[track_caller]
pub(crate) fn output_of(mut program: Process) -> String {
    program.finish();
    program.printed()
}

/// Runs a program until it has printed all these texts, and stops it. Returns what it has printed.
#[track_caller]
pub(crate) fn run_until(name: &str, url: &str, texts: &[&str]) -> String {
    let program = start(name, url);
    texts.iter().for_each(|text| program.prints(text));
    program.signal(Signal::TERM);
    output_of(program)
}

fn run_program(name: &str) -> Result<(), Box<dyn Error>> {
    match name {
        "autoscale" => programs::autoscale::main(),
        "billing" => programs::billing::main(),
        "bulk" => programs::bulk::main(),
        "callbacks" => programs::callbacks::main(),
        "channels" => programs::channels::main(),
        "consumer" => programs::consumer::main(),
        "echo" => programs::echo::main(),
        "election" => programs::election::main(),
        "events" => programs::events::main(),
        "fenced_writes" => programs::fenced_writes::main(),
        "hooks" => programs::hooks::main(),
        "inspecting" => programs::inspecting::main(),
        "cancellation" => programs::cancellation::main(),
        "periodic" => programs::periodic::main(),
        "probe" => programs::probe::main(),
        "queues" => programs::queues::main(),
        "relay" => programs::relay::main(),
        "retries" => programs::retries::main(),
        "select" => programs::select::main(),
        "stored_schedules" => programs::stored_schedules::main(),
        "tasks" => programs::tasks::main(),
        "tasks_in_full" => programs::tasks_in_full::main(),
        "webhooks" => programs::webhooks::main(),
        _ => panic!("there is no program {name:?}"),
    }
}

#[test]
fn each_program_appears_verbatim_in_the_readme_or_the_guide() {
    if let Ok(name) = env::var(VARIABLE) {
        return run_program(&name).expect("the program succeeds");
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = |dir| {
        let entries = fs::read_dir(root.join(dir)).expect("a directory can be listed");
        entries
            .map(|entry| entry.expect("an entry").path())
            .filter(|path| path.extension().is_some_and(|it| it == "rs" || it == "md"))
    };
    let read = |path| fs::read_to_string(path).expect("a file can be read");
    let text: String = files("src/guide").chain([root.join("README.md")]).map(read).collect();
    for program in files("src/guide/examples").map(read) {
        let (about, program) = program.split_once("\nuse ").expect("a header, and then the program");
        let program = program.replace("pub(crate) ", "");
        assert!(
            text.contains(&format!("```rust,no_run\nuse {program}```")),
            "the README or the guide differs from this program; copy it there: {about}"
        );
    }
}

/// `tests/scripts/check_shop.sh` runs that program, since this crate does not depend on tokio.
#[test]
fn the_documented_tokio_code_is_part_of_a_program() {
    let docs = include_str!("../../../src/election/leadership/ended.rs").replace("///", "");
    let block = docs.split("```").find(|part| part.contains("tokio::select!")).expect("a code block");
    let mut program = include_str!("../../../src/guide/shop/examples/async_job.rs").lines().map(str::trim);
    for line in
        block.lines().skip(1).map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("// ..."))
    {
        assert!(program.any(|it| it == line), "async_job.rs lacks this line: {line}");
    }
}

#[test]
fn the_webhook_program_delivers_each_customers_events_in_order() {
    let server = Server::start();
    let printed = run_until("webhooks", &server.url(), &["acme gets event 2", "globex gets event 1"]);
    let at = |line| printed.find(line).unwrap_or_else(|| panic!("no {line:?} in {printed}"));
    assert!(at("acme gets event 1") < at("acme gets event 2").min(at("globex gets event 1")), "{printed}");
}

#[test]
fn of_three_election_programs_one_leads_and_another_follows_a_killed_and_a_terminated_one() {
    const LEADS: &str = " leads, token ";
    let server = Server::start();
    let mut programs: Vec<_> = (0..3).map(|_| start("election", &server.url())).collect();
    let mut next_leader = || {
        let index = eventually(CAP, || {
            programs.iter().position(|program| program.printed().contains(LEADS)).ok_or("nobody leads")
        });
        let leader = programs.remove(index);
        leader.prints("sending the invoices that are due");
        assert!(programs.iter().all(|program| !program.printed().contains(LEADS)), "another one leads, too");
        leader
    };
    drop(next_leader());
    let terminated = next_leader();
    terminated.signal(Signal::TERM);
    let printed = output_of(terminated);
    assert!(printed.contains("no longer leads: stopped"), "{printed}");
    let last = next_leader();
    last.signal(Signal::INT);
    output_of(last);
}

/// Each program's clean-up takes 2 s, which is far longer than the safety margin.
#[test]
#[ignore = "slow"]
fn the_programs_with_callbacks_and_channels_never_run_two_jobs_at_once_in_a_deploy() {
    let deploy_twice = |name| {
        let server = Server::start();
        let mut old = start(name, &server.url());
        old.prints("job started");
        for _ in 0..2 {
            let new = start(name, &server.url());
            expect_listeners(&mut server.admin(), &key_of("invoices"), 2);
            old.signal(Signal::TERM);
            new.prints("job started");
            assert!(old.printed().contains("job stopped"), "{name}: the old job still runs");
            output_of(std::mem::replace(&mut old, new));
        }
    };
    thread::scope(|scope| {
        for name in ["callbacks", "hooks", "select", "events"] {
            scope.spawn(move || deploy_twice(name));
        }
    });
}

#[test]
fn the_channels_program_prints_each_change_once_through_a_handover_and_a_stop() {
    const PROMOTED: &str = "I am now the leader";
    const DEMOTED: &str = "I am no longer the leader";
    let stop_and_count = |program: Process| {
        program.signal(Signal::INT);
        let printed = output_of(program);
        [PROMOTED, DEMOTED].map(|line| printed.matches(line).count())
    };
    let server = Server::start();
    let leader = start("channels", &server.url());
    leader.prints(PROMOTED);
    let follower = start("channels", &server.url());
    let successor = start("channels", &server.url());
    expect_listeners(&mut server.admin(), &key_of("my-app-coordinator"), 3);

    assert_eq!(stop_and_count(follower), [0, 0]);
    assert_eq!(stop_and_count(leader), [1, 1]);
    successor.prints(PROMOTED);
    assert_eq!(stop_and_count(successor), [1, 1]);
}

#[test]
fn a_program_whose_reader_panics_releases_the_lease_and_exits() {
    let server = Server::start();
    for (name, group) in [("select", "invoices"), ("events", "invoices"), ("channels", "my-app-coordinator")]
    {
        let leader = long_lease(&server.url(), group).start().expect("valid options");
        leads(&leader);
        let (output, _peer) = UnixStream::pair().expect("two sockets");
        let stdout = OwnedFd::from(output.try_clone().expect("a descriptor"));
        let mut program =
            Process::spawn(command_of(name, &server.url()).stdout(stdout).stderr(Stdio::null()));
        expect_listeners(&mut server.admin(), &key_of(group), 2);

        // The reader's next `println!` panics.
        output.shutdown(Shutdown::Write).expect("it is connected");
        leader.stop().expect("a clean stop");
        assert!(!program.wait().success(), "{name}");
        assert_eq!(holder(&mut server.admin(), &key_of(group)), None, "{name}");
    }
}

#[test]
fn the_channels_program_prints_errors() {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "default", "-eval"]);
    let printed = run_until("channels", &server.url(), &["election error: "]);
    assert!(!printed.contains("I am"), "{printed}");
}

#[test]
fn the_billing_program_bills_today_once_through_a_deploy() {
    let today = || UNIX_EPOCH.elapsed().expect("after 1970").as_secs() / 86400;
    let server = Server::start();
    let first_day = today();
    let mut printed = run_until("billing", &server.url(), &["billing day"]);

    let mut command = test_command(TEST);
    command.env("REDIS_URL", server.url()).env(VARIABLE, "billing").env("RUST_LOG", "info");
    let next = Process::capture(command.stdin(Stdio::null()));
    // It bills only if midnight has passed meanwhile.
    wait_until(|| ["this period's run is done", "billing day"].iter().any(|it| next.printed().contains(it)));
    next.signal(Signal::TERM);
    printed += &output_of(next);

    let billed = (first_day..=today()).filter(|day| printed.contains(&format!("billing day {day}\n")));
    assert_eq!(billed.count(), printed.matches("billing day").count(), "{printed}");
}

#[test]
fn the_inspecting_program_finds_lists_and_purges_its_task() {
    let server = Server::start();
    let printed = output_of(start("inspecting", &server.url()));
    assert!(["is waiting", "March", "deleted 1"].iter().all(|part| printed.contains(part)), "{printed}");
}

#[test]
fn the_fenced_program_writes_while_it_leads() {
    let server = Server::start();
    let printed = output_of(start("fenced_writes", &server.url()));
    assert!(printed.contains("issued invoice 1\n") && printed.contains("has ended"), "{printed}");
    assert_eq!(server.command(&["GET", "invoices:number"]).text(), "1");
}

#[test]
#[ignore = "slow"]
fn the_fenced_program_fails_if_its_write_gets_no_reply() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let mut program = None;
    proxy.hold_from("invoices:number", || program = Some(start("fenced_writes", &proxy.url())));
    assert!(!program.expect("it has started").wait().success());
}

#[test]
fn the_program_with_several_queues_runs_the_tasks_of_each() {
    let server = Server::start();
    run_until("queues", &server.url(), &["report: sales", "mail: reset"]);
}

#[test]
fn the_readmes_task_program_sends_a_mail_now_and_one_later() {
    run_until("tasks", &Server::start().url(), &["mail to ada@example.com", "mail to grace@example.com"]);
}

#[test]
fn the_retries_program_pays_one_order_and_gives_up_the_other() {
    let texts = ["order 17 is paid at attempt 3", "attempt 1) failed", "queue dead requeue"];
    let printed = run_until("retries", &Server::start().url(), &texts);
    assert!(printed.contains("1 dead letter"), "{printed}");
}

#[test]
fn the_cancellation_program_cancels_a_failed_and_a_running_task() {
    let server = Server::start();
    let printed = output_of(start("cancellation", &server.url()));
    for expected in ["within its timeout (1s), and is tried again in ", "\nRemoved\n", "\nRequested\n"] {
        assert!(printed.contains(expected), "{expected:?} is not in:\n{printed}");
    }
}

#[test]
fn the_periodic_program_runs_one_schedule_on_time_and_one_by_hand() {
    let server = Server::start();
    let program = start("periodic", &server.url());
    program.prints("a report on stock\n");

    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect().expect("a client");
    wait_until(|| client.run_schedule("nightly").is_ok());
    program.prints("a report on sales\n");
    program.signal(Signal::TERM);
    output_of(program);
}

#[test]
#[ignore = "slow"]
fn the_bulk_program_dispatches_every_task() {
    let server = Server::start();
    let printed = output_of(start("bulk", &server.url()));
    assert!(printed.contains("0 tasks were not dispatched"), "{printed}");
}

#[test]
fn the_full_task_program_runs_all_but_the_cancelled_task() {
    let server = Server::start();
    let texts = ["to ada: hello (attempt 1)", "to grace: hello (attempt 1)"];
    let printed = run_until("tasks_in_full", &server.url(), &texts);
    assert!(printed.contains("leader: true") && !printed.contains("nobody"), "{printed}");
    assert_eq!(server.command(&["XLEN", "example:queue"]).int(), 0);
}

#[test]
fn a_second_relay_goes_on_where_the_first_has_stopped() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a temporary directory"));
    let output = |offset: u64| folder.path().join(format!("outbox/{offset:020}"));
    for (log, offset, line) in [("one\ntw", 0, "one\n"), ("one\ntwo\n", 4, "two\n")] {
        fs::write(folder.path().join("events.log"), log).expect("a file");
        let relay = Process::capture(command_of("relay", &server.url()).current_dir(&folder));
        wait_until(|| output(offset).exists());
        relay.signal(Signal::TERM);
        output_of(relay);

        assert_eq!(fs::read_to_string(output(offset)).expect("a file"), line);
        fs::remove_file(output(offset)).expect("a file");
        assert_eq!(fs::read_dir(folder.path().join("outbox")).expect("a folder").count(), 0);
    }
}
