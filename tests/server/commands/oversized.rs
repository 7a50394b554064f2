//! Endless input is refused, and huge names are shortened in messages. A program gets its own huge errors back whole.

use std::error::Error;
use std::fs::File;

use crossbeam_channel::unbounded;
use harness::command_line::{queue, refused, taskrunner};
use harness::electors::{leads, steady};
use harness::warnings::warnings;
use harness::{CAP, Process, Server, in_own_process};
use taskrunner::election::MemoryStore;
use taskrunner::runner::{Client, Context, ErrorKind, Task, TaskRunner};

#[test]
fn an_endless_file_is_refused_at_its_limit() {
    let server = Server::start();
    for line in [
        "dashboard --listen 127.0.0.1:0 --password-file /dev/zero",
        "status --group shop --tls-ca /dev/zero",
        "status --group shop --tls-cert /dev/zero --tls-key /dev/null",
        "status --group shop --tls-cert /dev/null --tls-key /dev/zero",
    ] {
        let mut command = taskrunner(&Vec::from_iter(line.split(' ')));
        command.args(["--redis", &server.url()]);
        let error = refused(command);
        assert!(error.contains("larger than 16 MiB"), "{error}");
    }

    let mut status =
        taskrunner(&["status", "--group", "shop", "--redis", &server.url().replace("s:", "ss:")]);
    status.env("SSL_CERT_FILE", "/dev/zero").env_remove("SSL_CERT_DIR");
    Process::capture(&mut status).prints("(SSL_CERT_FILE): it is larger than 16 MiB");
}

#[test]
fn an_endless_line_ends_a_dispatch() {
    let server = Server::start();
    let mut command = queue(&server.url(), &["dispatch", "mail", "--group", "shop"]);
    let mut dispatch = Process::capture(command.stdin(File::open("/dev/zero").expect("it exists")));
    assert_eq!(dispatch.exit_code(), 1);
    dispatch.prints("line 1 has not ended after 256 MiB");
}

fn huge() -> String {
    format!("start {} end", "ü".repeat(1 << 19))
}

#[track_caller]
fn assert_shortened(message: &str) {
    assert_eq!(message.chars().count(), 10_000);
    assert!(["start ü", "ü ... ü", "ü end"].iter().all(|part| message.contains(part)), "{message}");
}

#[test]
fn an_error_keeps_both_ends_of_a_huge_name() {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect().expect("good options");
    assert_shortened(&client.dispatch(&huge(), &()).expect_err("an unknown task").to_string());
}

#[test]
fn a_jobs_huge_error_is_whole_for_the_program_and_shortened_in_the_log() {
    in_own_process(|| {
        let logged = warnings();
        let elector = steady(&MemoryStore::new()).start().expect("good options");
        leads(&elector).fail(huge());

        let error = elector.on_error().recv_timeout(CAP).expect("the failure");
        assert!(error.to_string().contains(&huge()));
        assert_shortened(&logged.with("start")[0]);
        assert!(error.source().is_some_and(|source| source.to_string() == huge()));
    });
}

#[test]
fn a_huge_panic_of_a_job_or_a_key_function_reaches_the_program_whole() {
    let elector = steady(&MemoryStore::new()).lead(|_| panic_hugely()).start().expect("good options");
    assert!(elector.on_error().recv_timeout(CAP).expect("the panic").to_string().contains(&huge()));

    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect().expect("good options");
    let task = Task::<()>::new("mail").unique_by(CAP, |()| -> String { panic_hugely() });
    assert!(task.dispatch(&client, &()).expect_err("the panic").to_string().contains(&huge()));
}

#[test]
fn a_tasks_huge_error_or_panic_is_whole_for_the_program_and_shortened_in_the_log() {
    in_own_process(|| {
        let logged = warnings();
        let server = Server::start();
        let (to_test, texts) = unbounded();
        let also_to_test = to_test.clone();
        let fail = |_: &Context, panics: bool| if panics { panic_hugely() } else { Err::<(), _>(huge()) };
        let runner = TaskRunner::builder(server.url(), "shop")
            .call_limit(CAP)
            .task(Task::new("mail").retries(0), fail)
            .on_failed_task(move |failed| to_test.send(failed.error().to_string()))
            .on_error(move |error| {
                if matches!(error.kind(), ErrorKind::Failed | ErrorKind::Panicked) {
                    also_to_test.send(error.to_string()).ok();
                }
            })
            .start()
            .expect("it starts");

        for panics in [false, true] {
            runner.dispatch("mail", &panics).expect("an id");
            for callback in ["on_failed_task", "on_error"] {
                let text = texts.recv_timeout(CAP).expect(callback);
                assert!(text.contains(&huge()), "{callback} got {} characters", text.chars().count());
            }
        }
        runner.stop(CAP).expect("it stops");
        assert_shortened(&logged.with("start ü")[0]);
    });
}

/// Unlike `panic!`, this prints nothing.
fn panic_hugely() -> ! {
    std::panic::resume_unwind(Box::new(huge()))
}
