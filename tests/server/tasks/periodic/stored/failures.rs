//! A move or a removal that fails halfway says so, and what it leaves behind repeats no occurrence.

use std::error::Error as _;
use std::sync::atomic::AtomicUsize;
use std::thread;

use harness::command_line::taskrunner;
use harness::{Relay, run};
use taskrunner::runner::Error;

use super::*;

const OLD_HASH: &str = "shop:queue:stored-schedules:shop";

fn connect(url: String) -> Client {
    Client::builder(url, "shop").call_limit(CAP).connect().expect("a client")
}

fn move_to_reports(client: &Client) -> Result<(), Error> {
    client.set_schedule(note().queue("reports"), "", rarely("ada"))
}

/// Only the last step of a move sends the timing.
fn is_last_step(command: &[Vec<u8>]) -> bool {
    command.iter().any(|word| word.starts_with(b"every "))
}

fn answer_loading(command: &mut Vec<Vec<u8>>) {
    let script = "return redis.error_reply('LOADING Redis is loading the dataset in memory')";
    *command = ["EVAL", script, "0"].map(Vec::from).into();
}

/// Answers `LOADING` to the group's command with this number. It counts them in `sent`.
fn loading_at(server: &Server, step: usize, sent: Arc<AtomicUsize>) -> Relay {
    command_proxy::start(server, move |command| {
        let is_of_group =
            command.iter().any(|word| word.starts_with(b"shop:") || word.starts_with(b"taskrunner:shop"));
        if is_of_group && sent.fetch_add(1, Ordering::SeqCst) == step {
            answer_loading(command);
        }
    })
}

#[track_caller]
fn assert_advises(error: &Error, kind: ErrorKind, cause: &str, advice: &str) {
    let text = error.to_string();
    assert_eq!(error.kind(), kind, "{text}");
    assert!(text.starts_with("could not") && text.contains(cause) && text.ends_with(advice), "{text}");
    assert!(error.source().is_some());
}

/// Fails each step of a call that takes the schedule out of this queue.
fn check_each_step(queue: &str, advice: &str, call: impl Fn(&Client) -> Result<(), Error>) -> TaskResult {
    let server = Server::start();
    let client = connect(server.url());
    // This registers the second queue.
    move_to_reports(&client)?;
    let mut failures_halfway = 0;
    for step in 0.. {
        client.set_schedule(note().queue(queue), "", rarely("ada"))?;
        let sent = Arc::new(AtomicUsize::new(0));
        let proxy = loading_at(&server, step, Arc::clone(&sent));
        let error = match call(&connect(proxy.url())) {
            Err(error) => error,
            // The call can do without this command.
            Ok(()) if sent.load(Ordering::SeqCst) > step => continue,
            Ok(()) => break,
        };
        if client.schedule("ada")?.is_some() {
            assert_eq!(error.kind(), ErrorKind::Transient, "step {step}: {error}");
        } else {
            assert_advises(&error, ErrorKind::Unknown, "loading", advice);
            failures_halfway += 1;
        }
    }
    assert!(failures_halfway > 0);
    Ok(())
}

#[test]
fn a_failed_move_is_transient_only_while_the_old_copy_is_there() -> TaskResult {
    check_each_step("queue", "set it again", move_to_reports)
}

#[test]
fn a_failed_removal_is_transient_only_while_the_schedule_is_there() -> TaskResult {
    for queue in ["queue", "reports"] {
        check_each_step(queue, "remove it again", |client| client.remove_schedule("ada").map(drop))?;
    }
    Ok(())
}

#[test]
fn a_move_that_loses_its_claim_and_fails_in_its_next_attempt_has_an_unknown_outcome() -> TaskResult {
    let server = Server::start();
    let rival = connect(server.url());
    rival.set_schedule(note(), "", rarely("ada"))?;
    let is_cancelled = AtomicBool::new(false);
    let proxy = command_proxy::start(&server, move |command| {
        if is_last_step(command) {
            if is_cancelled.swap(true, Ordering::SeqCst) {
                answer_loading(command);
            } else {
                rival.remove_schedule("ada").expect("an answer");
            }
        }
    });

    let mover = connect(proxy.url());
    let error = move_to_reports(&mover).expect_err("Redis is loading");
    assert_advises(&error, ErrorKind::Unknown, "loading", "set it again");
    // This call has no copy to take.
    assert_eq!(move_to_reports(&mover).map_err(|error| error.kind()), Err(ErrorKind::Transient));
    Ok(())
}

#[test]
fn a_move_that_is_denied_halfway_stays_permanent_and_says_to_set_it_again() -> TaskResult {
    let server = Server::start();
    let client = connect(server.url());
    client.set_schedule(note(), "", rarely("ada"))?;
    // Only the last step needs it.
    server.command(&["ACL", "SETUSER", "default", "-zscore"]);
    let error = move_to_reports(&client).expect_err("a missing permission");
    assert_advises(&error, ErrorKind::Permanent, "no queue", "set it again");
    Ok(())
}

#[test]
fn a_stop_during_a_move_says_to_set_it_again() -> TaskResult {
    let server = Server::start();
    connect(server.url()).set_schedule(note(), "", rarely("ada"))?;
    let (arrive, arrived) = unbounded();
    // This holds back the last step until the test ends.
    let (_hold, released) = unbounded::<()>();
    let proxy = command_proxy::start(&server, move |command| {
        if is_last_step(command) {
            arrive.send(()).ok();
            released.recv_timeout(2 * CAP).ok();
        }
    });

    let (runner, _runs) = Runs::start(TaskRunner::builder(proxy.url(), "shop"), note());
    let client = runner.client().for_queue("reports")?;
    let mover = thread::spawn(move || move_to_reports(&client));
    arrived.recv_timeout(CAP)?;
    runner.stop(CAP)?;
    let error = mover.join().expect("no panic").expect_err("it is interrupted");
    assert_advises(&error, ErrorKind::Unknown, "no queue", "set it again");
    Ok(())
}

/// Removes all schedules of the queue `reports`. Returns the command's standard error.
fn remove_all(server: &Server) -> String {
    let line =
        format!("queue schedules remove --all --yes --group shop --queue reports --redis {}", server.url());
    let output = run(&mut taskrunner(&Vec::from_iter(line.split(' '))));
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn no_occurrence_is_repeated_after_an_unconfirmed_move_and_a_removal_of_all() -> TaskResult {
    for (is_repeated, last_queue) in [(true, "reports"), (false, "queue")] {
        let server = Server::start();
        server.command(&["ACL", "SETUSER", "default", "-wait"]);
        let client = connect(server.url());
        let mover = Client::builder(server.url(), "shop").wait_for_replicas(1).call_limit(CAP).connect()?;
        client.set_schedule(note(), "old", often("ada"))?;
        mover.set_schedule(note().queue("reports"), "moved", often("ada")).expect_err("no replica has it");
        if is_repeated {
            client.set_schedule(note().queue("reports"), "moved", often("ada"))?;
        }

        let builder = TaskRunner::builder(server.url(), "shop").add_queue("reports");
        let (_runner, runs) = Runs::start(builder, note());
        let mut seen = runs.until("moved");
        remove_all(&server);
        seen.extend(runs.drain(&client.for_queue("reports")?));
        client.set_schedule(note().queue(last_queue), "again", often("ada"))?;
        seen.extend(runs.until("again"));
        assert!(seen.is_sorted_by(|one, next| one.1 < next.1), "{seen:?}");
    }
    Ok(())
}

#[test]
fn a_removal_of_all_leaves_other_schedules_alone_and_only_warns_of_a_broken_queue() -> TaskResult {
    let server = Server::start();
    let client = connect(server.url());
    for (queue, name) in [("mail", "bob"), ("queue", "grace"), ("reports", "ada")] {
        client.set_schedule(note().queue(queue), "", rarely(name))?;
    }
    server.command(&["HSET", OLD_HASH, "trace:ada", "stale", "trace:eve", "needed"]);
    server.command(&["SET", "shop:mail:stored-schedules:shop", "of another type"]);

    let log = remove_all(&server);
    assert!(log.contains("shop:mail:stored-schedules:shop"), "{log}");
    assert_eq!(client.for_queue("reports")?.schedules()?, []);
    let has = |field| server.command(&["HEXISTS", OLD_HASH, field]).int() == 1;
    assert_eq!(["trace:ada", "trace:eve", "timing:grace"].map(has), [false, true, true]);
    Ok(())
}
