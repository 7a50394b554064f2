//! The library works where a plain loop on the `redis` crate does: under Valgrind, and while a thread or the
//! process ends.

use std::cell::RefCell;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{process, thread};

use harness::electors::{leads, long_lease};
use harness::fleet::{child_arguments, child_command, this_test};
use harness::{BULK_CAP, CAP, Process, Server, in_own_process, tools};
use taskrunner::election::Fence;
use taskrunner::runner::{Client, Task};

/// How many tasks [`use_client`] dispatches at once.
const TASKS: u64 = 1;

fn client(url: &str) -> Client {
    Client::builder(url, "guest")
        .task(Task::<()>::new("note"))
        .call_limit(CAP)
        .connect()
        .expect("it connects")
}

fn use_client(client: &Client) {
    client.dispatch("note", &()).expect("it is dispatched");
    client.prepare("note").delay(Duration::from_secs(3600)).send(&()).expect("it is delayed");
}

fn queued(url: &str) -> u64 {
    client(url).stats().expect("an answer").length
}

/// Starts an elector, uses its handle, a guard and a fence, and drops it.
fn use_elector(url: &str) {
    let elector = long_lease(url, "guest").on_demote(drop).start().expect("it starts");
    let leadership = leads(&elector);
    let guard = leadership.hold_release().expect("it leads");
    leadership.alive();
    leadership.interruptible(|| Ok::<(), ()>(()), || ()).expect("it leads").expect("it succeeds");

    let mut connection = redis::Client::open(url).and_then(|it| it.get_connection()).expect("a connection");
    let write =
        Fence::by_lease(&leadership).exec(&mut connection, &["cursor"], redis::pipe().set("cursor", 1));
    write.expect("it leads");
    drop(guard);
    assert!(elector.current_leader().expect("an answer").leader.is_some());
}

/// Runs `body` now, and again in a destructor that follows those of all thread-locals that it has used.
///
/// On Linux, destructors run in the reverse order of first use. `atexit` handlers follow them all, too.
fn now_and_last(body: impl Fn() + 'static) {
    struct Last(Box<dyn Fn()>);
    impl Drop for Last {
        fn drop(&mut self) {
            self.0();
        }
    }
    thread_local!(static LAST: RefCell<Option<Last>> = const { RefCell::new(None) });

    LAST.with_borrow_mut(|last| last.insert(Last(Box::new(body))).0());
}

#[test]
fn a_client_dispatches_in_the_destructor_of_a_thread_local() {
    in_own_process(|| {
        let server = Server::start();
        let client = client(&server.url());
        thread::spawn(|| now_and_last(move || use_client(&client))).join().expect("no panic");
        assert_eq!(queued(&server.url()), 2 * TASKS);
    });
}

#[test]
fn an_elector_starts_leads_and_stops_in_the_destructor_of_a_thread_local() {
    in_own_process(|| {
        let server = Server::start();
        let url = server.url();
        thread::spawn(|| now_and_last(move || use_elector(&url))).join().expect("no panic");
    });
}

/// Only glibc's `exit` runs the destructors of the calling thread.
#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn a_client_and_an_elector_work_while_the_process_exits() {
    if let Some(url) = child_arguments::<String>() {
        now_and_last(move || {
            use_elector(&url);
            use_client(&client(&url));
        });
        process::exit(0);
    }
    let server = Server::start();
    Process::capture(&mut child_command(&this_test(), server.url())).finish();
    assert_eq!(queued(&server.url()), 2 * TASKS);
}

#[test]
#[ignore = "slow"]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn an_elector_and_a_client_run_under_valgrind_without_an_error() {
    if let Some(url) = child_arguments::<String>() {
        use_elector(&url);
        return use_client(&client(&url));
    }
    let Some(valgrind) = tools::valgrind() else { return };
    let server = Server::start();
    let child = child_command(&this_test(), server.url());
    let mut command = Command::new(valgrind);
    command.args(["--quiet", "--error-exitcode=99"]).arg(child.get_program()).args(child.get_args());
    command.envs(child.get_envs().filter_map(|(name, value)| Some((name, value?)))).stdin(Stdio::null());

    let mut process = Process::capture(&mut command);
    assert!(process.wait_within(BULK_CAP).success());
    assert_eq!(queued(&server.url()), TASKS);
}
